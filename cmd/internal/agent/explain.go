package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/url"
	"strings"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/broadcast"
	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/cmd/internal/hub"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/auth/gate"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/control/socket"
	"github.com/parley-mesh/parley/internal/display"
	"github.com/parley-mesh/parley/internal/net/middlebox"
	"github.com/parley-mesh/parley/internal/net/proxy"
	"github.com/parley-mesh/parley/internal/net/sockerr"
	"github.com/parley-mesh/parley/internal/protocol/wiretext"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/unicast"
)

// fault turns the error of op into a sentence with an exit code: what was tried
// and on whom, what became of it, why, and what to do next.
func fault(ctx context.Context, own sender, op string, to api.SendOptions, err error) *api.Fault {
	outcome := outcomeOf(err)
	what := op
	if to.Node != "" {
		what += " to " + display.Word(to.Node)
	}
	if member := failedMember(err); member != "" {
		what, to.Node = what+" (member "+display.Word(member)+")", member
	}
	code, why, next := explain(ctx, own, op, to, err)
	if op == "ping" {
		// A ping carries nothing of the user's that could be delivered.
		return api.Explain(code, "", what+" failed: "+why, next, err)
	}
	f := api.Explain(code, outcome, fmt.Sprintf(wiretext.Failed+"%s", what, outcome, why), next, err)
	f.Denied = isDenial(err)
	if remote, ok := errors.AsType[*unicast.RemoteError](err); ok && remote.ExitCode != 0 {
		f.ExitCode, f.Output = remote.ExitCode, []byte(remote.Output)
	}
	return f
}

// isDenial reports whether the policy of this node or of the receiver has caused err.
func isDenial(err error) bool {
	return errors.Is(err, unicast.ErrForbidden) || errors.As(err, new(wiring.ExcludedMemberError))
}

// outcomeOf is what is known about a message whose call returned err.
func outcomeOf(err error) string {
	var ue *unicast.Error
	if errors.As(err, &ue) {
		return ue.Outcome.String()
	}
	return api.NotDelivered
}

// explain classifies err: its code, why it happened, and what to do.
func explain(ctx context.Context, own sender, op string, to api.SendOptions, err error) (code api.Code, why string, next api.Advice) {
	var (
		remote *unicast.RemoteError
		limit  *codec.LimitError
		name   *codec.NameError
	)
	switch {
	case errors.As(err, &name):
		return api.CodeUsage, name.Error(), api.Advise("see %s", api.Command(op+" --help"))
	case errors.Is(err, unicast.ErrReservedTopic), errors.Is(err, broadcast.ErrReservedTopic):
		return api.CodeUsage, reason(err), api.Advise("choose another %s", api.OptionTopic)
	case errors.As(err, &limit):
		next = api.Advise("send a smaller message, or split it")
		if op == "broadcast" && limit.Limit < api.MaxMessage {
			next = api.Advise("send a smaller message, or use %s, which allows up to %d bytes", api.OptionReliable, api.MaxMessage)
		}
		return api.CodeTooLarge, fmt.Sprintf("the %s is %d bytes, and the limit is %d", limit.What, limit.Size, limit.Limit), next
	case errors.Is(err, cluster.ErrEmptyGroup) && outcomeOf(err) == api.NotDelivered:
		return explainEmptyGroup(op, err)
	case outcomeOf(err) == api.Unknown && errors.Is(err, cluster.ErrNoService):
		// The node accepted messages when this one was sent, so it is not a program that only gossips.
		return api.CodeNoService, "it is shutting down or restarting, and did not reply", adviseUnknown(to)
	case to.Group() != "" && errors.Is(err, cluster.ErrNoService):
		return api.CodeNoService, "all of its members are starting or shutting down", api.Advise("use %s to wait for one", api.OptionWait)
	case to.Group() != "" && errors.Is(err, unicast.ErrBusy):
		return api.CodeBusy, reason(err), api.Advise("increase %s or the listeners' %s, or add members (%s shows their load)", api.OptionTimeout, api.OptionSlots, api.Command("groups"))
	case errors.Is(err, cluster.ErrUnknownNode):
		if obstacle, remedy := explainIsolation(err); obstacle != "" {
			return api.CodeUnknownNode, whyUnknown + " (" + obstacle + ")", remedy
		}
		next = api.Advise("list the nodes with %s, or use %s to wait for one to join", api.Command("members"), api.OptionWait)
		if near := similar(err); near != "" {
			next = api.Advise(wiretext.DidYouMean+"%s? (%s)", near, next)
		} else if to.Topic == api.DefaultTopic && (op == api.KindRequest || op == api.KindSend && strings.Contains(to.Node, ".")) {
			next = api.Advise("%s. If it is a topic, use %s or specify a @GROUP", next, api.Command(op+" --topic "+to.Node+" NODE"))
		}
		return api.CodeUnknownNode, whyUnknown, next
	case errors.Is(err, cluster.ErrLeft) && outcomeOf(err) == api.Unknown:
		return api.CodeNodeLeft, "it left the cluster" + ago(err) + " without replying", adviseUnknown(to)
	case errors.Is(err, cluster.ErrLeft):
		return api.CodeNodeLeft, "it left the cluster" + ago(err), api.Advise("restart that node, or wait for it with %s", api.OptionWait)
	case refusal(err).Node != "":
		why, next = explainIsolation(err)
		return api.CodeRefused, why, next
	case lacksHome(err):
		why, next = explainIsolation(err)
		return api.CodeNodeFailed, why, api.Advise("%s, or wait with %s", next, api.OptionWait)
	case errors.Is(err, cluster.ErrFailed) && outcomeOf(err) == api.Unknown:
		return api.CodeNodeFailed, "it has failed" + ago(err), adviseUnknown(to)
	case errors.Is(err, cluster.ErrFailed):
		return api.CodeNodeFailed, "it has failed" + ago(err), api.Advise("check its machine and its log, or wait for it with %s", api.OptionWait)
	case errors.Is(err, cluster.ErrUnproven):
		return api.CodeRefused, unproven(err), own.adviseUnproven(to.Node, err)
	case errors.As(err, new(wiring.HomeLookup)) && to.Node == "":
		why, next = explainFleetFetch("this node")
		return api.CodeTimeout, why, next
	case errors.As(err, new(wiring.HomeLookup)):
		return api.CodeTimeout, "no home has answered the lookup yet", api.Advise("increase %s, or check the homes with %s", api.OptionTimeout, api.Command("doctor"))
	case errors.Is(err, cluster.ErrNotFetched):
		lookup, _ := errors.AsType[*cluster.LookupError](err)
		return api.CodeNoReply, display.Word(lookup.Node) + " has not sent its services yet", api.Advise("try again, use %s, or check its gossip port with %s", api.OptionWait, api.Command("doctor"))
	case errors.Is(err, cluster.ErrNoService) && errors.As(err, new(wiring.WithdrawnError)):
		return api.CodeNoService, "it is shutting down or restarting", api.Advise("retry when it is back, or wait for it with %s", api.OptionWait)
	case errors.Is(err, cluster.ErrNoService):
		return api.CodeNoService, "it is alive but does not accept messages", api.Advise("it may be shutting down or starting (try %s), or be a program that only gossips. %s shows what it offers", api.OptionWait, api.Command("addr "+display.Word(to.Node)+" --all"))
	case to.Group() == "" && errors.Is(err, unicast.ErrClosing) && outcomeOf(err) == api.NotDelivered:
		return api.CodeNoService, "it is shutting down", api.Advise("retry when it is back, or wait for it with %s", api.OptionWait)
	case errors.Is(err, unicast.ErrKeyReused):
		return api.CodeKeyReused, causeOf(err).Error(), api.Advise("use a unique %s for each message, and do not change a message when you retry it", api.OptionKey)
	case errors.Is(err, unicast.ErrNoResult):
		return api.CodeNoReply, causeOf(err).Error(), api.Advise("see %s for details", api.HandlerLog(display.Word(to.Node)))
	case errors.Is(err, unicast.ErrNoListener) && peerRejectsBroadcasts(err):
		return api.CodeNoListener, wiretext.NoBroadcasts, api.Advise("its program must call broadcast.Open")
	case errors.Is(err, unicast.ErrNoListener) && peerCouldNotStart(err):
		return api.CodeNoListener, noListenerReason(to.Topic, err), api.Advise("correct the command or its limits on that node, and retry")
	case errors.Is(err, unicast.ErrNoListener):
		why, next = noListenerReason(to.Topic, err), api.Advise("run %s on that node, or choose another %s", api.Command("listen"), api.OptionTopic)
		if op == api.KindRequest {
			next = api.Advise("run %s on that node, or choose another %s", api.Command("listen --exec COMMAND"), api.OptionTopic)
		}
		if failedMember(err) != "" {
			next = api.Advise("run %s on a member, or choose another %s", api.Command("listen --group NAME --exec COMMAND"), api.OptionTopic)
		}
		return api.CodeNoListener, why, api.Advise("%s%s", next, api.MixUp{})
	case errors.As(err, &remote) && !errors.Is(err, context.DeadlineExceeded):
		return api.CodeHandlerFailed, reason(remote), api.Advise("see %s for what it did before it failed", api.HandlerLog(display.Word(to.Node)))
	case errors.Is(err, unicast.ErrExpired):
		return api.CodeTimeout, "its time to live of " + display.Duration(to.TTL) + " expired", api.Advise("retry if the message is still needed, possibly with a longer %s", api.OptionTTL)
	case errors.Is(err, unicast.ErrForgotten):
		return api.CodeNoReply, "the message was resent after the connection broke, and " + display.Word(to.Node) + " no longer remembers its outcome", api.Advise("check that node's log")
	case errors.Is(err, unicast.ErrForbidden):
		return api.CodeRefused, "its policy does not allow this node to send that message", own.advisePolicy(op, to)
	case errors.Is(err, unicast.ErrIdentity):
		return api.CodeRefused, reason(err), own.adviseIdentity()
	case errors.Is(err, unicast.ErrWrongNode):
		return api.CodeRefused, "another node responded at its address", api.Advise("wait until the cluster has learned its new address, and try again")
	case errors.Is(err, unicast.ErrBusy) && peerHadNoFreeListener(err):
		return api.CodeTimeout, "it is " + causeOf(err).Error(), api.Advise("increase %s, or the listener's %s", api.OptionTimeout, api.OptionSlots)
	case errors.Is(err, cluster.ErrGossipBusy):
		return api.CodeBusy, "the cluster's gossip bandwidth limit has been reached", api.Advise("try again in a moment, or use %s, which has no rate limit", api.OptionReliable)
	case errors.Is(err, unicast.ErrBusy):
		return api.CodeBusy, reason(err), api.Advise("try again in a moment")
	case errors.Is(err, gate.ErrShut) && !errors.Is(ctx.Err(), context.Canceled):
		return api.CodeTimeout, gate.ErrShut.Error(), api.Advise("try again, or increase %s", api.OptionTimeout)
	case errors.Is(err, unicast.ErrInTransit):
		return api.CodeTimeout, "the message was still in transit at the timeout", api.Advise("the link is slow or down, so increase %s, or use %s", api.OptionTimeout, api.Command("cp"))
	case errors.As(err, &remote):
		return api.CodeTimeout, "its handler did not finish before the timeout", api.Advise("try a longer %s", api.OptionTimeout)
	case errors.Is(err, context.DeadlineExceeded), errors.Is(ctx.Err(), context.DeadlineExceeded):
		if op == "ping" {
			return api.CodeTimeout, "no response before the timeout", api.Advise("the node may be stopped, busy or unreachable. %s shows when the cluster detects a failure", api.Command("members"))
		}
		if outcomeOf(err) == api.NotDelivered && !isOnly(err, context.DeadlineExceeded) {
			return api.CodeTimeout, timeoutReason(err), adviseUnreachable()
		}
		return api.CodeTimeout, "no response before the timeout", api.Advise("check that the node is reachable with %s. Its handler may need a longer %s", api.Command("ping"), api.OptionTimeout)
	case errors.Is(err, context.Canceled):
		return api.CodeCanceled, "interrupted", api.Advise("retry if it is still needed")
	case errors.Is(err, cluster.ErrClosed), errors.Is(err, unicast.ErrClosed), errors.Is(err, broadcast.ErrClosed), errors.Is(err, gate.ErrEnded):
		return api.CodeUnreachable, "this agent is shutting down", api.Advise("restart it with %s", api.Command("agent"))
	case errors.As(err, new(*unicast.Error)):
		return api.CodeNoReply, reason(err), adviseUnreachable()
	}
	return api.CodeInternal, err.Error(), api.Advise("see the agent's log for details")
}

// adviseUnknown is the advice for a message whose receiver went away without replying.
func adviseUnknown(to api.SendOptions) api.Advice {
	return api.Advise("the handler may have run, so check %s before you retry", api.HandlerLog(display.Word(to.Node)))
}

// timeoutReason is reason for a call that could not connect before its deadline, without Go's wording for that.
func timeoutReason(err error) string {
	wait, ok := errors.AsType[*wiring.InterruptedError](err)
	if !ok || wait.Cause != context.DeadlineExceeded {
		return reason(err)
	}
	return strings.Replace(reason(err), wait.Error(), wait.State.Error()+" (timed out)", 1)
}

func adviseUnreachable() api.Advice {
	return api.Advise("the node may have just crashed or be unreachable, for example behind a firewall. Run %s to find out", api.Command("doctor"))
}

// noListenerReason returns the receiver's own text if that names the topic, since it may name near topics, too.
func noListenerReason(topic string, err error) string {
	if text := causeOf(err).Error(); peerNamesTopic(text) {
		return text
	}
	return (&hub.NoListenerError{Topic: topic}).Error()
}

// causeOf returns the cause of a call's error, or else err.
func causeOf(err error) error {
	if call, ok := errors.AsType[*unicast.Error](err); ok {
		return call.Err
	}
	return err
}

// isOnly reports whether the cause of err is target and nothing beside it.
func isOnly(err, target error) bool {
	var ue *unicast.Error
	return errors.As(err, &ue) && ue.Err == target
}

// reason is the cause of err without the words that the sentence already has.
func reason(err error) string {
	var ue *unicast.Error
	if !errors.As(err, &ue) || ue.Err == nil {
		return err.Error()
	}
	if host := hostOf(ue.URL); host != "" {
		return "at " + host + ": " + ue.Err.Error()
	}
	return ue.Err.Error()
}

// hostOf returns the host of a mailbox, or "". The port of its URL would mislead whoever looks at a firewall:
// the dial goes to the gossip port.
func hostOf(mailbox string) string {
	u, err := url.Parse(mailbox)
	if err != nil {
		return ""
	}
	return u.Hostname()
}

// unproven says why a node's certificate is no longer accepted.
func unproven(err error) string {
	var lookup *cluster.LookupError
	if errors.As(err, &lookup) {
		return lookup.Reason()
	}
	return err.Error()
}

const whyUnknown = "no node with that name is known"

// similar names the nodes that were probably meant.
func similar(err error) string {
	var lookup *cluster.LookupError
	if !errors.As(err, &lookup) {
		return ""
	}
	return strings.Join(lookup.Similar, " or ")
}

// ago says how long a node has been gone.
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

// joinFault explains why no seed accepted the agent.
func joinFault(ctx context.Context, seeds []string, err error) *api.Fault {
	code, why, next := explainJoin(ctx, err)
	if code == api.CodeNoReply || code == api.CodeTimeout {
		next += `, or keep trying with "parley agent --retry-join ADDRESS"` + ProxyHint()
	}
	return api.NewFault(code, "", fmt.Sprintf("join via %s failed: %s", cmp.Or(strings.Join(seeds, ", "), "the remembered members"), display.Clauses(why, next)), err)
}

// explainJoin is explain for an error of cluster.Node.Join.
func explainJoin(ctx context.Context, err error) (code api.Code, why, next string) {
	var (
		join *cluster.JoinError
		addr *cluster.AddressError
		cert *cluster.CertificateError
		back *cluster.DialBackError
	)
	why = err.Error()
	if errors.As(err, &join) {
		texts := make([]string, len(join.Seeds))
		for i, s := range join.Seeds {
			texts[i] = s.Error()
		}
		why = strings.Join(texts, "; ")
	}
	code, next = api.CodeNoReply, "check the address and --cluster, and that a node is running there"
	if namesObstacle(err) {
		next = "then try again"
	}
	switch {
	case errors.As(err, &addr):
		code, next = api.CodeUsage, "use HOST:PORT, or HOST for port 7946"
	case errors.As(err, &cert):
		code, next = api.CodeRefused, `inspect a certificate with "parley ca show", and give it to a node with --identity DIRECTORY`
	case errors.Is(err, cluster.ErrKeyMismatch):
		code, next = api.CodeRefused, "give both nodes the same --key-file, or neither"
	case errors.Is(err, cluster.ErrRefused):
		code, next = api.CodeRefused, "run the same version of parley on both nodes"
	case errors.Is(err, cluster.ErrSelf):
		code, next = api.CodeUsage, "use the address of another node"
	case errors.As(err, &back):
		code = api.CodeUsage
		why, next = explainDialBack(back)
	case errors.Is(err, cluster.ErrNeedsUpgrade):
		code, next = api.CodeRefused, "upgrade that member, or open this node's port and omit --leaf"
	case errors.Is(err, cluster.ErrUnreachableFrom):
		code, next = api.CodeUsage, "use --bind 0.0.0.0:7946 to accept other machines, and --advertise to set this node's address"
	case errors.Is(err, cluster.ErrClosed):
		code, next = api.CodeUnreachable, `restart it with "parley agent"`
	case ctx.Err() != nil && !errors.Is(ctx.Err(), context.DeadlineExceeded):
		code, next = api.CodeCanceled, "retry if it is still needed"
	case ctx.Err() != nil || errors.Is(err, context.DeadlineExceeded):
		code = api.CodeTimeout
	}
	return code, why, next
}

// namesObstacle reports whether err says what is in the way to a seed, and what to do about it.
func namesObstacle(err error) bool {
	return middlebox.Recognized(err) || errors.As(err, new(*proxy.Error))
}

// dialFault explains why no seed accepted a temporary node.
func dialFault(ctx context.Context, seeds []string, err error) *api.Fault {
	code, why, next := explainJoin(ctx, err)
	if code == api.CodeNoReply || code == api.CodeTimeout {
		next += ProxyHint()
	}
	return api.NewFault(code, api.NotDelivered, fmt.Sprintf("join via %s failed (%s): %s", strings.Join(seeds, ", "), api.NotDelivered, display.Clauses(why, next)), err)
}

// tagFault explains why tags were rejected.
func tagFault(err error) *api.Fault {
	var limit *codec.LimitError
	if errors.As(err, &limit) {
		return api.NewFault(api.CodeTooLarge, "", fmt.Sprintf(
			"the tags do not fit: the %s would be %d bytes, and the limit is %d; shorten them or delete some", limit.What, limit.Size, limit.Limit), err)
	}
	var name *codec.NameError
	if errors.As(err, &name) {
		return api.NewFault(api.CodeUsage, "", "the tags were not changed: "+name.Error(), err)
	}
	return api.NewFault(api.CodeInternal, "", "the tags were not changed: "+err.Error(), err)
}

// StartFault explains why a node or an agent did not start.
func StartFault(cfg cluster.Config, err error) *api.Fault {
	return startFault("the agent "+display.Word(cfg.Name)+" could not start: ", err)
}

// startFault begins its sentence with what.
func startFault(what string, err error) *api.Fault {
	var (
		live *socket.LiveError
		conf *cluster.ConfigError
		part parley.Part
		open *OpenError
	)
	if start, ok := errors.AsType[*parley.StartError](err); ok {
		part, err = start.Part, start.Err
	}
	switch {
	case errors.Is(err, cluster.ErrMayNotEnter):
		return api.NewFault(api.CodeRefused, "", what+err.Error(), err)
	case errors.As(err, &open):
		return api.NewFault(api.CodeRefused, "", what+open.Error()+"; "+open.next(), err)
	case part == parley.PartInbox, part == parley.PartOutbox:
		return boxStartFault(what, part, err)
	case errors.As(err, &live):
		return api.NewFault(api.CodeUsage, "", what+live.Error()+"; use it, stop it with \"parley leave\", or choose another --name", err)
	case errors.As(err, &conf):
		code, next := api.CodeUsage, ""
		if errors.As(err, new(*codec.LimitError)) {
			code, next = api.CodeTooLarge, "; shorten them or use fewer"
		}
		return api.NewFault(code, "", fmt.Sprintf("%s--%s: %v%s", what, flagOf(conf.Field), conf.Err, next), err)
	case part != "" && sockerr.InUse(err):
		flags := "--bind"
		if part == parley.PartMail {
			flags = "--rep-port, --pull-port, --plain-rep-port or --plain-pull-port"
		}
		return api.NewFault(api.CodeUsage, "", fmt.Sprintf("%s%v; choose another %s, or stop the program that uses the port", what, err, flags), err)
	}
	return api.NewFault(api.CodeInternal, "", what+err.Error(), err)
}

// flagOf is the flag that sets a field of cluster.Config.
func flagOf(field string) string {
	switch field {
	case "Tags":
		return "tag"
	case "RetryJoin":
		return "retry-join"
	case "DataDir":
		return "data-dir"
	}
	return strings.ToLower(field)
}
