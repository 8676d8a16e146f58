package agent

import (
	"context"
	"errors"
	"fmt"
	"net/url"

	"github.com/parley-mesh/parley/broadcast"
	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/auth/gate"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/protocol/wiretext"
	"github.com/parley-mesh/parley/internal/text/display"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/unicast"
)

// fault converts the error of operation op to a fault that states the operation, its target, the outcome, the cause
// and advice.
func fault(ctx context.Context, own sender, op string, to api.SendOptions, err error) *api.Fault {
	what := op
	if to.Node != "" {
		what += " to " + display.Word(to.Node)
	}
	if member := failedMember(err); member != "" {
		what, to.Node = what+" (member "+display.Word(member)+")", member
	}
	f := explain(ctx, own, op, to, err)
	if op == "ping" { // a ping carries no message, so it has no delivery outcome
		return f.Prefixed(what + " failed: ")
	}
	f.Outcome = outcomeOf(err)
	if remote, ok := errors.AsType[*unicast.RemoteError](err); ok {
		f.OnlyOutputFailed = peerDroppedOutput(remote)
		if remote.ExitCode != 0 {
			f.ExitCode, f.Output = remote.ExitCode, []byte(remote.Output)
		}
	}
	return f.Prefixed(fmt.Sprintf(wiretext.Failed, what, f.Outcome))
}

func outcomeOf(err error) string {
	if ue, ok := errors.AsType[*unicast.Error](err); ok {
		return ue.Outcome.String()
	}
	return api.NotDelivered
}

// A failedCall holds the context needed to explain a call's error. Each of its explain methods returns nil if none of
// its cases applies. An error can match several cases, so the order of the methods and of their cases matters.
type failedCall struct {
	own sender
	op  string
	to  api.SendOptions
	err error
}

// explain classifies err. Unlike fault, it omits the operation and the outcome.
func explain(ctx context.Context, own sender, op string, to api.SendOptions, err error) *api.Fault {
	c := failedCall{own, op, to, err}
	for _, step := range []func() *api.Fault{c.explainUsage, c.explainGroup, c.explainLookup, c.explainRejection} {
		if f := step(); f != nil {
			return f
		}
	}
	if f := c.explainTimeout(ctx); f != nil {
		return f
	}
	return c.explainOther()
}

// because returns a fault with the given cause, which may contain text from the receiver.
func (c failedCall) because(code api.Code, cause string, advice api.Advice) *api.Fault {
	f := explainPeerText(code, cause, advice, c.err)
	f.Denied = isDenial(c.err)
	return f
}

func isDenial(err error) bool {
	return errors.Is(err, unicast.ErrForbidden) || errors.As(err, new(wiring.ExcludedMemberError))
}

func (c failedCall) explainUsage() *api.Fault {
	var (
		limit *codec.LimitError
		name  *codec.NameError
	)
	op, err := c.op, c.err
	switch {
	case errors.As(err, &name):
		return c.because(api.CodeUsage, name.Error(), api.Advise("see %s", api.Command(op+" --help")))
	case errors.Is(err, unicast.ErrReservedTopic), errors.Is(err, broadcast.ErrReservedTopic):
		return c.because(api.CodeUsage, reason(err), api.Advise("choose another %s", api.OptionTopic))
	case errors.As(err, &limit):
		next := api.Advise("send a smaller message, or split it")
		if op == "broadcast" && limit.Limit < api.MaxMessage {
			next = api.Advise("send a smaller message, or use %s, which allows up to %d bytes", api.OptionReliable, api.MaxMessage)
		}
		return c.because(api.CodeTooLarge, fmt.Sprintf("the %s is %d bytes, and the limit is %d", limit.What, limit.Size, limit.Limit), next)
	}
	return nil
}

func (c failedCall) explainOther() *api.Fault {
	switch err := c.err; {
	case errors.Is(err, context.Canceled):
		return c.because(api.CodeCanceled, "interrupted", api.Advise("retry if it is still needed"))
	case errors.Is(err, cluster.ErrClosed), errors.Is(err, unicast.ErrClosed), errors.Is(err, broadcast.ErrClosed), errors.Is(err, gate.ErrStopped):
		return c.because(api.CodeUnreachable, "this agent is shutting down", api.Advise("restart it with %s", api.Command("agent")))
	case errors.Is(err, unicast.ErrNotUnderstood):
		return c.because(api.CodeRefused, reason(err), api.Advise("see the version and limits of that node with %s", api.Command("info NODE")))
	case errors.As(err, new(*unicast.Error)):
		return c.because(api.CodeNoReply, reason(err), adviseUnreachable())
	}
	return c.because(api.CodeInternal, c.err.Error(), api.Advise("see the agent's log for details"))
}

func causeOf(err error) error {
	if call, ok := errors.AsType[*unicast.Error](err); ok {
		return call.Err
	}
	return err
}

// reason returns the text of err without the operation, target and outcome, which fault adds.
func reason(err error) string {
	if cause := causeOf(err); cause != nil {
		return atHost(err) + cause.Error()
	}
	return err.Error()
}

func atHost(err error) string {
	if call, ok := errors.AsType[*unicast.Error](err); ok && hostOf(call.URL) != "" {
		return "at " + hostOf(call.URL) + ": "
	}
	return ""
}

// hostOf returns the host of a mailbox URL, or "". It omits the port, which would mislead somebody checking a
// firewall, because connections go to the gossip port.
func hostOf(mailbox string) string {
	u, err := url.Parse(mailbox)
	if err != nil {
		return ""
	}
	return u.Hostname()
}
