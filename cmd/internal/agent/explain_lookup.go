package agent

import (
	"errors"
	"strings"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/text/display"
	"github.com/parley-mesh/parley/internal/text/suggest"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/unicast"
)

func (c failedCall) explainGroup() *api.Fault {
	to, err := c.to, c.err
	switch {
	case errors.Is(err, cluster.ErrEmptyGroup) && outcomeOf(err) == api.NotDelivered:
		return c.explainEmptyGroup()
	case outcomeOf(err) == api.Unknown && errors.Is(err, cluster.ErrNoService):
		// The node withdrew its service after the message was sent, so it must be shutting down.
		return c.because(api.CodeNoService, "it is shutting down or restarting, and did not reply", adviseUnknown(to))
	case to.Group() != "" && errors.Is(err, cluster.ErrNoService):
		return c.because(api.CodeNoService, "all of its members are starting or shutting down", api.Advise("use %s to wait for one", api.OptionWait))
	case to.Group() != "" && errors.Is(err, unicast.ErrBusy):
		return c.because(api.CodeBusy, reason(err), api.Advise("increase %s or the listeners' %s, or add members (%s shows their load)", api.OptionTimeout, api.OptionSlots, api.Command("groups")))
	}
	return nil
}

func (c failedCall) explainLookup() *api.Fault {
	to, err := c.to, c.err
	switch {
	case errors.Is(err, cluster.ErrUnknownNode):
		return c.explainUnknownNode()
	case errors.Is(err, cluster.ErrLeft) && outcomeOf(err) == api.Unknown:
		return c.because(api.CodeNodeLeft, "it left the cluster"+ago(err)+" without replying", adviseUnknown(to))
	case errors.Is(err, cluster.ErrLeft):
		return c.because(api.CodeNodeLeft, "it left the cluster"+ago(err), api.Advise("restart that node, or wait for it with %s", api.OptionWait))
	case refusal(err).Node != "":
		why, next := explainIsolation(err)
		return c.because(api.CodeRefused, why, next)
	case wiring.IsNotJoined(err):
		why, next := explainIsolation(err)
		return c.because(api.CodeUnreachable, why, next)
	case lacksHome(err):
		why, next := explainIsolation(err)
		return c.because(api.CodeNodeFailed, why, api.Advise("%s, or wait with %s", next, api.OptionWait))
	case errors.Is(err, cluster.ErrFailed) && outcomeOf(err) == api.Unknown:
		return c.because(api.CodeNodeFailed, "it has failed"+ago(err), adviseUnknown(to))
	case errors.Is(err, cluster.ErrFailed):
		return c.because(api.CodeNodeFailed, "it has failed"+ago(err), api.Advise("check its machine and its log, or wait for it with %s", api.OptionWait))
	case errors.Is(err, cluster.ErrUnproven):
		return c.because(api.CodeRefused, unprovenReason(err), c.own.adviseUnproven(to.Node, err))
	case errors.As(err, new(wiring.HomeLookup)) && to.Node == "":
		why, next := explainFleetFetch("this node")
		return c.because(api.CodeTimeout, why, next)
	case errors.As(err, new(wiring.HomeLookup)):
		return c.because(api.CodeTimeout, "no home has answered the lookup yet", api.Advise("increase %s, or check the homes with %s", api.OptionTimeout, api.Command("doctor")))
	case errors.Is(err, cluster.ErrNotFetched):
		node := "a node"
		if lookup, ok := errors.AsType[*cluster.LookupError](err); ok {
			node = display.Word(lookup.Node)
		}
		return c.because(api.CodeNoReply, node+" has not sent its services yet", api.Advise("try again, use %s, or check its gossip port with %s", api.OptionWait, api.Command("doctor")))
	case errors.Is(err, cluster.ErrNoService) && errors.As(err, new(wiring.WithdrawnError)):
		return c.because(api.CodeNoService, "it is shutting down or restarting", api.Advise("retry when it is back, or wait for it with %s", api.OptionWait))
	case errors.Is(err, cluster.ErrNoService):
		return c.because(api.CodeNoService, "it is alive but does not accept messages", api.Advise("it may be shutting down or starting (try %s), or be a program that only gossips. %s shows what it offers", api.OptionWait, api.Command("addr "+display.Word(to.Node)+" --all")))
	case to.Group() == "" && errors.Is(err, unicast.ErrClosing) && outcomeOf(err) == api.NotDelivered:
		return c.because(api.CodeNoService, "it is shutting down", api.Advise("retry when it is back, or wait for it with %s", api.OptionWait))
	}
	return nil
}

const whyUnknown = "no node with that name is known"

func (c failedCall) explainUnknownNode() *api.Fault {
	if obstacle, remedy := explainIsolation(c.err); obstacle != "" {
		return c.because(api.CodeUnknownNode, whyUnknown+" ("+obstacle+")", remedy)
	}
	next, near := api.Advise("list the nodes with %s, or use %s to wait for one to join", api.Command("members"), api.OptionWait), similar(c.err)
	if near == "" && c.to.Topic == api.DefaultTopic && (c.op == api.KindRequest || c.op == api.KindSend && strings.Contains(c.to.Node, ".")) {
		next = api.Advise("%s. If it is a topic, use %s or specify a @GROUP", next, api.Command(c.op+" --topic "+c.to.Node+" NODE"))
	}
	return c.because(api.CodeUnknownNode, whyUnknown, next).Suggesting(near)
}

func (c failedCall) explainEmptyGroup() *api.Fault {
	if refusal(c.err).Node != "" {
		why, next := explainIsolation(c.err)
		return c.because(api.CodeEmptyGroup, why, next)
	}
	why, next := cluster.ErrEmptyGroup.Error(), api.Advise("%s lists the groups", api.Command("groups"))
	if lookup, ok := errors.AsType[*cluster.LookupError](c.err); ok {
		why = lookup.Err.Error() // prefer the lookup's text, which may name the policy as the cause
		if suggest.Tags(lookup.Node) != nil {
			next := api.Advise("a group selects by one tag, so everything after the first = is its value (%s shows the tags)", api.Command("members"))
			return c.because(api.CodeEmptyGroup, why, next).Suggesting(similar(c.err))
		}
		if strings.Contains(lookup.Node, "=") {
			next = api.Advise("groups match gossip tags, not certificate tags (%s shows them)", api.Command("members"))
		}
	}
	if c.op != "groups" && c.op != api.KindBroadcast {
		next = api.Advise("%s, and %s waits for a member", next, api.OptionWait)
	}
	return c.because(api.CodeEmptyGroup, why, next).Suggesting(similar(c.err))
}

func adviseUnknown(to api.SendOptions) api.Advice {
	return api.Advise("the handler may have run, so check %s before you retry", api.HandlerLog(display.Word(to.Node)))
}

func unprovenReason(err error) string {
	if lookup, ok := errors.AsType[*cluster.LookupError](err); ok {
		return lookup.Reason()
	}
	return err.Error()
}

func similar(err error) string {
	var lookup *cluster.LookupError
	if !errors.As(err, &lookup) {
		return ""
	}
	return api.DidYouMean(lookup.Similar...)
}

func ago(err error) string {
	var lookup *cluster.LookupError
	if errors.As(err, &lookup) && !lookup.Since.IsZero() {
		if gone := time.Since(lookup.Since); gone >= time.Second {
			return " (" + display.Duration(gone.Round(time.Second)) + " ago)"
		}
		return " (a moment ago)"
	}
	return ""
}
