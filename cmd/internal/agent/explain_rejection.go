package agent

import (
	"context"
	"errors"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/cmd/internal/agent/hub"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/protocol/wiretext"
	"github.com/parley-mesh/parley/internal/text/display"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/unicast"
)

func (c failedCall) explainRejection() *api.Fault {
	var remote *unicast.RemoteError
	var elsewhere wiring.KeyElsewhereError
	op, to, err := c.op, c.to, c.err
	switch {
	case errors.Is(err, unicast.ErrKeyReused):
		return c.because(api.CodeKeyReused, causeOf(err).Error(), api.Advise("use a unique %s for each message, and do not change a message when you retry it", api.OptionKey))
	case errors.Is(err, unicast.ErrNoResult):
		return c.because(api.CodeNoReply, causeOf(err).Error(), api.Advise("see %s for details", api.HandlerLog(display.Word(to.Node))))
	case errors.Is(err, unicast.ErrNoListener):
		return c.explainNoListener()
	case errors.As(err, &remote) && !errors.Is(err, context.DeadlineExceeded):
		return c.because(api.CodeHandlerFailed, reason(remote), api.Advise("see %s for what it did before it failed", api.HandlerLog(display.Word(to.Node))))
	case errors.Is(err, unicast.ErrExpired):
		return c.because(api.CodeTimeout, "its time to live of "+display.Duration(to.TTL)+" expired", api.Advise("retry if the message is still needed, possibly with a longer %s", api.OptionTTL))
	case errors.As(err, &elsewhere):
		return c.because(api.CodeNoReply, elsewhere.Error(), api.Advise("check %s, and if the message was not handled, send it with a new %s",
			api.HandlerLog(display.Word(elsewhere.Earlier)), api.OptionKey))
	case errors.Is(err, unicast.ErrForgotten):
		return c.because(api.CodeNoReply, "the message was resent after the connection broke, and "+display.Word(to.Node)+" no longer remembers its outcome", api.Advise("check that node's log"))
	case errors.Is(err, unicast.ErrForbidden):
		return c.because(api.CodeRefused, "its policy does not allow this node to send that message", c.own.advisePolicy(op, to))
	case errors.Is(err, unicast.ErrIdentity):
		return c.because(api.CodeRefused, reason(err), c.own.adviseIdentity())
	case errors.Is(err, unicast.ErrWrongNode):
		return c.because(api.CodeRefused, "another node responded at its address", api.Advise("wait until the cluster has learned its new address, and try again"))
	case errors.Is(err, unicast.ErrBusy) && peerHadNoFreeListener(err):
		return c.because(api.CodeTimeout, "it is "+causeOf(err).Error(), api.Advise("increase %s, or the listener's %s", api.OptionTimeout, api.OptionSlots))
	case errors.Is(err, cluster.ErrGossipBusy):
		return c.because(api.CodeBusy, "broadcasts are being sent faster than the rate limit or the network allows", api.Advise("send more slowly, or use %s, which has no rate limit", api.OptionReliable))
	case errors.Is(err, unicast.ErrBusy):
		return c.because(api.CodeBusy, reason(err), api.Advise("try again later"))
	}
	return nil
}

func (c failedCall) explainNoListener() *api.Fault {
	why, listen := noListenerReason(c.to.Topic, c.err), api.Advise("run %s on that node", api.Command("listen"))
	switch {
	case peerRejectsBroadcasts(c.err):
		return c.because(api.CodeNoListener, wiretext.NoBroadcasts, api.Advise("its program must set Config.Handler, or pass a handler to broadcast.Open"))
	case peerCouldNotStart(c.err):
		return c.because(api.CodeNoListener, why, api.Advise("correct the command or its limits on that node, and retry"))
	case failedMember(c.err) != "":
		listen = api.Advise("run %s on a member", api.Command("listen --group NAME --exec COMMAND"))
	case c.op == api.KindRequest:
		listen = api.Advise("run %s on that node", api.Command("listen --exec COMMAND"))
	}
	return c.because(api.CodeNoListener, why, api.Advise("%s, or choose another %s%s", listen, api.OptionTopic, api.MixUp{}))
}

// noListenerReason describes a missing listener. It uses the receiver's error text if that mentions the topic, because
// the text may also suggest similar topics.
func noListenerReason(topic string, err error) string {
	if text := causeOf(err).Error(); peerNamesTopic(text) {
		return text
	}
	return (&hub.NoListenerError{Topic: topic}).Error()
}
