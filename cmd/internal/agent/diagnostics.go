package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/cmd/internal/doctor"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/monitor/status"
	"github.com/parley-mesh/parley/internal/text/display"
	"github.com/parley-mesh/parley/unicast"
)

func (a *Agent) Page() http.Handler {
	return doctor.Page(func(ctx context.Context, q doctor.Query) doctor.View {
		release, _ := a.trackAll(ctx) // it fails only if ctx is done, and then the view is discarded
		defer release()
		return a.examiner.Examine(ctx, q)
	})
}

// listensTo reports whether a send to topic would be handled now. If not, near is a similar topic that has a listener,
// or is empty.
func (a *Agent) listensTo(topic string) (ok bool, near string) {
	missing := a.hub.Check(api.KindSend, "", topic)
	if missing == nil {
		return true, ""
	}
	return false, cmp.Or(missing.Near...)
}

func (n *Node) Examine(ctx context.Context, q doctor.Query) (doctor.View, error) {
	if q.Report {
		n.awaitTarget(ctx, q.Node)
		return n.reportOf(ctx, q.Node)
	}
	release, err := n.trackAll(ctx)
	defer release()
	if err != nil {
		return doctor.View{}, err
	}
	view := n.examiner.Examine(ctx, q)
	// Report an unlisted node as an error only if there are no findings about it, such as why it cannot join.
	if _, listed := n.Cluster.Member(q.Node); q.Node != "" && !listed && len(view.Findings) == 0 {
		return view, n.checkAlive("examine", q.Node)
	}
	return view, nil
}

func (n *Node) reportOf(ctx context.Context, node string) (doctor.View, error) {
	if err := n.checkAlive("ask", node); err != nil {
		return doctor.View{}, err
	}
	view, err := n.examiner.Report(ctx, node)
	switch {
	case errors.Is(err, status.ErrUnsupported):
		return view, api.NewFault(api.CodeNoService, "", display.Word(node)+` does not send status reports: it is a Go program that does not use package parley`, err)
	case err != nil:
		return view, fault(ctx, senderOf(n.Cluster), "status query", api.SendOptions{Node: node}, err)
	}
	return view, nil
}

func (n *Node) checkAlive(action, node string) error {
	_, err := n.Cluster.Lookup(node, unicast.ServiceRep)
	lookup, ok := errors.AsType[*cluster.LookupError](err)
	if !ok || errors.Is(err, cluster.ErrNoService) || errors.Is(err, cluster.ErrNotFetched) && !lookup.NoHome {
		return nil
	}
	code := api.CodeNodeFailed
	if errors.Is(err, cluster.ErrUnknownNode) {
		code = api.CodeUnknownNode
	} else if errors.Is(err, cluster.ErrLeft) {
		code = api.CodeNodeLeft
	}
	return api.NewFault(code, "", fmt.Sprintf(`cannot %s %s: %s; "parley members" lists the nodes`, action, display.Word(node), lookup.Reason()), err)
}

func (n *Node) RoundTrip(ctx context.Context, between api.Pair) (status.Link, error) {
	from, to := cmp.Or(between.From, n.Cluster.Name()), between.To
	if err := cmp.Or(n.checkAlive("measure from", from), n.checkAlive("measure to", to)); err != nil {
		return status.Link{}, err
	}
	q := status.Query{Peer: to}
	answer, err := friend.Of(n.parts).Status().Ask(ctx, from, q)
	if errors.Is(err, status.ErrUnsupported) { // ask the other end, which measures the same round trip
		from, q.Peer = to, from
		answer, err = friend.Of(n.parts).Status().Ask(ctx, from, q)
	}
	switch {
	case errors.Is(err, status.ErrUnsupported):
		err = api.NewFault(api.CodeNoService, "", fmt.Sprintf(`%s and %s do not report round-trip times, because they are Go programs that do not use package parley`, q.Peer, from), err)
	case err != nil:
		err = fault(ctx, senderOf(n.Cluster), "status query", api.SendOptions{Node: from}, err)
	case len(answer.Links) == 0:
		err = api.NewFault(api.CodeNoReply, "", fmt.Sprintf(`%s does not respond to probes from %s; run "parley doctor %[1]s" to find the cause`, q.Peer, from), nil)
	default:
		return answer.Links[0], nil
	}
	return status.Link{}, err
}
