package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/cmd/internal/api"
	"github.com/parley-mesh/parley/cmd/internal/display"
	"github.com/parley-mesh/parley/cmd/internal/doctor"
	"github.com/parley-mesh/parley/status"
	"github.com/parley-mesh/parley/unicast"
)

// Page returns the handler of the live page.
func (a *Agent) Page() http.Handler { return doctor.Page(a.examiner.Examine) }

// listensTo reports whether a send to topic would be handled now, or else a topic that it may be a typo of.
func (a *Agent) listensTo(topic string) (ok bool, near string) {
	missing := a.hub.Check(api.KindSend, "", topic)
	if missing == nil {
		return true, ""
	}
	return false, cmp.Or(missing.Near...)
}

// Examine diagnoses the cluster.
func (n *Node) Examine(ctx context.Context, q doctor.Query) (doctor.View, error) {
	view := n.examiner.Examine(ctx, q)
	// A node that cannot join is no member, yet it may have findings.
	if _, listed := n.Cluster.Member(q.Node); q.Node != "" && !listed && len(view.Findings) == 0 {
		return view, n.checkAlive("examine", q.Node)
	}
	return view, nil
}

// checkAlive returns a fault unless the node is a live member. action completes "cannot ... NODE".
func (n *Node) checkAlive(action, node string) error {
	_, err := n.Cluster.Lookup(node, unicast.ServiceRep)
	lookup, ok := errors.AsType[*cluster.LookupError](err)
	if !ok || errors.Is(err, cluster.ErrNoService) || errors.Is(err, cluster.ErrNotFetched) {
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

// RoundTrip asks one node what its probes of another have measured.
func (n *Node) RoundTrip(ctx context.Context, between api.Pair) (status.Link, error) {
	from, to := cmp.Or(between.From, n.Cluster.Name()), between.To
	if err := cmp.Or(n.checkAlive("measure from", from), n.checkAlive("measure to", to)); err != nil {
		return status.Link{}, err
	}
	q := status.Query{Peer: to}
	answer, err := n.parts.Status.Ask(ctx, from, q)
	if errors.Is(err, status.ErrUnsupported) { // the round trip is the same from the other end
		from, q.Peer = to, from
		answer, err = n.parts.Status.Ask(ctx, from, q)
	}
	switch {
	case errors.Is(err, status.ErrUnsupported):
		err = api.NewFault(api.CodeNoService, "", fmt.Sprintf(`%s and %s run an earlier release, which keeps no round trips; use "parley ping" there`, q.Peer, from), err)
	case err != nil:
		err = fault(ctx, n.Cluster.Name(), "status query", api.Target{Node: from}, err)
	case len(answer.Links) == 0:
		err = api.NewFault(api.CodeNoReply, "", fmt.Sprintf(`%s does not answer the UDP probes of %s; "parley doctor %[1]s" looks for the cause`, q.Peer, from), nil)
	default:
		return answer.Links[0], nil
	}
	return status.Link{}, err
}

// tracer collects the steps of one message.
type tracer struct {
	begun time.Time
	steps []api.Step
}

const maxSteps = 100 // later steps replace the last one

var stepDetails = map[string]string{
	"slot":   "its turn among the calls to this node",
	"encode": "the envelope",
	"reply":  "written, and answered by the node",
}

func (t *tracer) step(name, detail string, err error) {
	if name == "relay" {
		detail = "no direct connection, so through " + detail
	}
	s := api.Step{Name: name, End: time.Since(t.begun), Detail: cmp.Or(detail, stepDetails[name])}
	if err != nil {
		s.Error = err.Error()
	}
	t.steps = append(t.steps[:min(len(t.steps), maxSteps-1)], s)
}

// trace looks the target up and runs send, which returns the outcome of a success.
func (n *Node) trace(ctx context.Context, op string, to api.Target, send func(*tracer) (string, error)) api.Trace {
	if f, ok := errors.AsType[*api.Fault](n.await(ctx, op, to, unicast.ServiceRep)); ok {
		return api.Trace{Fault: f}
	}
	found := "alive"
	if trip, ok := n.Cluster.RoundTrips()[to.Node]; ok {
		found += "; a probe takes " + display.Duration(trip.Median)
	}
	t := &tracer{begun: time.Now()}
	_, err := n.Cluster.Lookup(to.Node, unicast.ServiceRep)
	if err != nil {
		found = ""
	}
	t.step("lookup", found, err)
	outcome, err := send(t)
	if err != nil {
		f := fault(ctx, n.Cluster.Name(), op, to, err)
		t.step("outcome", f.Outcome, errors.New(string(f.Code)))
		return api.Trace{Steps: t.steps, Fault: f}
	}
	t.step("outcome", outcome, nil)
	return api.Trace{Steps: t.steps}
}

// Trace sends a message and times its steps.
func (n *Node) Trace(ctx context.Context, to api.Target, body []byte) (api.Trace, error) {
	return n.trace(ctx, "send", to, func(t *tracer) (string, error) {
		return "handled", n.Mail.Send(ctx, to.Node, to.Topic, body, unicast.Trace(t.step))
	}), nil
}

// DryRun takes the steps of a send with a ping, and then makes a listener query.
func (n *Node) DryRun(ctx context.Context, to api.Target) (api.Trace, error) {
	return n.trace(ctx, "dry run", to, func(t *tracer) (string, error) {
		if strings.HasPrefix(to.Topic, "$") {
			return "", unicast.ErrReservedTopic
		}
		if _, err := n.Mail.Ping(ctx, to.Node, unicast.Trace(t.step)); err != nil {
			return "", err
		}
		reply, err := n.Mail.RequestReserved(ctx, to.Node, queryTopic, []byte(api.KindSend+" "+to.Topic))
		detail := ""
		switch missing := parseQueryReply(to.Topic, reply); {
		case errors.Is(err, unicast.ErrNoListener):
			detail, err = "not known: only agents of this release tell", nil
		case err != nil:
		case missing != nil:
			err = missing
		case len(reply) == 0:
			err = &unicast.Error{Op: "send", Node: to.Node, Err: unicast.ErrForbidden}
		default:
			detail = "topic " + display.Word(to.Topic) + " would be handled"
		}
		t.step("listener", detail, err)
		return "dry run: nothing was delivered", err
	}), nil
}
