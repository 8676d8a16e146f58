package agent

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/cmd/internal/transfer/tunnel"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/net/sockerr"
	"github.com/parley-mesh/parley/internal/net/underlay"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/internal/text/display"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/netconn"
)

func (n *Node) dialPort(ctx context.Context, to api.PortTarget) (tunnel.End, error) {
	backoff := await.Backoff{Min: 50 * time.Millisecond, Max: time.Second}
	var last *api.Fault
	for {
		conn, err := n.parts.Net.Dial(ctx, to.Node, to.Name)
		if err == nil {
			return tunnel.Remote(conn), nil
		}
		if last == nil || ctx.Err() == nil { // prefer the previous attempt's error to a bare timeout
			what := fmt.Sprintf("connect to %s of %s failed: ", display.Word(to.Name), display.Word(to.Node))
			last = explainDial(ctx, senderOf(n.Cluster), to, errors.Unwrap(err)).Prefixed(what)
		}
		isFinal := last.Code == api.CodeUsage || last.Code == api.CodeRefused || last.Code == api.CodeUnreachable
		if !to.Wait || isFinal || !backoff.Sleep(ctx) {
			return nil, last
		}
	}
}

func explainDial(ctx context.Context, own sender, to api.PortTarget, err error) *api.Fault {
	// For a group, keep the original text, which lists the reason for each member.
	ofNode := func(why string) string {
		if protocol.IsGroup(to.Node) {
			return err.Error()
		}
		return why
	}
	target := api.SendOptions{Node: to.Node, Topic: to.Name}
	c := failedCall{own, "connect", target, err}
	reserved, isReserved := errors.AsType[*wiring.ReservedListenerError](err)
	switch {
	case isReserved && protocol.IsGroup(to.Node): // use a retryable code, because a member that may offer the port can still appear
		return c.because(api.CodeEmptyGroup, "no member may offer that port: "+reserved.Error(), own.adviseOffer(reserved))
	case isReserved:
		return c.because(api.CodeRefused, reserved.Error(), own.adviseOffer(reserved))
	case errors.As(err, new(*wiring.PortDownError)):
		return c.because(api.CodeNoService, err.Error(), api.Advise("start the program on that node (%s there shows its address)", api.Command("info")))
	case errors.Is(err, netconn.ErrNoListener):
		why := "it does not offer that port"
		if others, ok := errors.AsType[*wiring.OtherListenersError](err); ok {
			why += ", only " + others.Names
		}
		return c.because(api.CodeNoListener, ofNode(why), api.Advise("offer it with %s on that node", api.Command("expose "+to.Name+" PORT")))
	case errors.Is(err, netconn.ErrForbidden):
		return c.because(api.CodeRefused, ofNode("its policy does not allow this node to dial that port"), own.advisePolicy("dial", target))
	case errors.Is(err, netconn.ErrBusy):
		return c.because(api.CodeBusy, err.Error(), api.Advise("see %s for its connection count", api.Command("info NODE")))
	case errors.Is(err, underlay.ErrRelayFull):
		return c.because(api.CodeBusy, err.Error(), api.Advise("close some connections, or give the two nodes a direct route"))
	case sockerr.NoFiles(err):
		return c.because(api.CodeBusy, err.Error(), api.Advise("on this node, "+sockerr.RaiseFiles))
	case errors.Is(err, netconn.ErrClosing), errors.Is(err, netconn.ErrNotInGroup), errors.Is(err, netconn.ErrUnsupported):
		return c.because(api.CodeNoService, err.Error(), api.Advise("use %s to wait for it", api.OptionWait))
	case errors.Is(err, netconn.ErrClosed):
		return explain(ctx, own, "connect", target, cluster.ErrClosed)
	case errors.As(err, new(*cluster.LookupError)), errors.As(err, new(*codec.NameError)), errors.Is(err, context.Canceled):
		return explain(ctx, own, "connect", target, err)
	case errors.As(err, new(*identity.PeerError)):
		return c.because(api.CodeRefused, err.Error(), own.adviseIdentity())
	case errors.Is(err, context.DeadlineExceeded):
		return c.because(api.CodeTimeout, ofNode("no response before the timeout"), adviseUnreachable())
	}
	return c.because(api.CodeNoReply, err.Error(), adviseUnreachable())
}

func (c *Temporary) Connector(to api.PortTarget) tunnel.Connect {
	return func(ctx context.Context, local func() tunnel.End) error {
		dialing, cancel := context.WithTimeout(ctx, to.Timeout)
		defer cancel()
		c.awaitNewTarget(dialing, api.SendOptions{Node: to.Node, Wait: to.Wait})
		remote, err := c.dialPort(dialing, to)
		if err != nil {
			return err
		}
		return tunnel.Join(ctx, local(), remote)
	}
}

// FlushConnections waits until peers have received the remaining data of closed connections, as long as the transfer
// makes progress.
func (c *Temporary) FlushConnections(ctx context.Context) error {
	if err := c.parts.Net.Shutdown(ctx); err != nil {
		return api.NewFault(api.CodeNoReply, "", err.Error(), err)
	}
	return nil
}
