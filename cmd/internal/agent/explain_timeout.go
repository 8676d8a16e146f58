package agent

import (
	"context"
	"errors"

	"github.com/parley-mesh/parley/internal/auth/gate"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/unicast"
)

func (c failedCall) explainTimeout(ctx context.Context) *api.Fault {
	op, err := c.op, c.err
	switch {
	case errors.Is(err, gate.ErrPaused) && !errors.Is(ctx.Err(), context.Canceled):
		return c.because(api.CodeTimeout, gate.ErrPaused.Error(), api.Advise("try again, or increase %s", api.OptionTimeout))
	case errors.Is(err, unicast.ErrInTransit):
		return c.because(api.CodeTimeout, "the message was still in transit at the timeout", api.Advise("the link is slow or down, so increase %s, or use %s", api.OptionTimeout, api.Command("cp")))
	case errors.As(err, new(*unicast.RemoteError)):
		return c.because(api.CodeTimeout, "its handler did not finish before the timeout", api.Advise("try a longer %s", api.OptionTimeout))
	case errors.Is(err, context.DeadlineExceeded), errors.Is(ctx.Err(), context.DeadlineExceeded):
		if op == "ping" {
			return c.because(api.CodeTimeout, "no response before the timeout", api.Advise("the node may be stopped, busy or unreachable. %s shows when the cluster detects a failure", api.Command("members")))
		}
		if outcomeOf(err) == api.NotDelivered && !causeIsExactly(err, context.DeadlineExceeded) {
			return c.because(api.CodeTimeout, timeoutReason(err), adviseUnreachable())
		}
		return c.because(api.CodeTimeout, "no response before the timeout", api.Advise("check that the node is reachable with %s. Its handler may need a longer %s", api.Command("ping"), api.OptionTimeout))
	}
	return nil
}

// timeoutReason is like reason for a call that could not connect in time, but avoids the text "context deadline
// exceeded".
func timeoutReason(err error) string {
	wait, ok := errors.AsType[*wiring.InterruptedError](err)
	if !ok || wait.Cause != context.DeadlineExceeded {
		return reason(err)
	}
	return atHost(err) + wait.State.Error() + " (timed out)"
}

func adviseUnreachable() api.Advice {
	return api.Advise("the node may have just crashed or be unreachable, for example behind a firewall. Run %s to find out", api.Command("doctor"))
}

func causeIsExactly(err, target error) bool {
	var ue *unicast.Error
	return errors.As(err, &ue) && ue.Err == target
}
