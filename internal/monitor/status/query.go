package status

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/monitor/backlog"
	"github.com/parley-mesh/parley/internal/monitor/replication"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/unicast"
)

const (
	maxQuery = 1 << 10 // bytes
)

// Query controls which connectivity checks a report includes.
type Query struct {
	// Fresh requests port checks that are at most one second old. The default is ten seconds.
	Fresh bool `json:"fresh,omitempty"`

	// DialBack makes the node ask up to two members to connect back to it, which takes up to about three seconds if
	// they cannot. Without Fresh, the result may be up to a minute old.
	DialBack bool `json:"dial_back,omitempty"`

	// Peer replaces all other checks with the round-trip time to the named member. Links is empty if that time cannot
	// be measured.
	Peer string `json:"peer,omitempty"`
}

// noPeer is a Query.Peer that matches no node, so that the report skips the slow port checks.
const noPeer = "-"

type wireQuery struct {
	Query
	Backlog bool   `json:"backlog,omitempty"` // requests only the job counts
	Group   string `json:"group,omitempty"`   // with Backlog, selects a single group
}

// ErrUnsupported means that a node does not support the status query, because it was assembled without
// package parley.
var ErrUnsupported = errors.New("the node does not support the status query")

// Answer is a node's report, together with an estimate of that node's clock skew.
type Answer struct {
	*Report
	Ahead  time.Duration `json:"clock_ahead_ns"`  // how far the node's clock is ahead of the local clock; negative if it is behind
	Margin time.Duration `json:"clock_margin_ns"` // the largest possible error of Ahead
}

// Ask fetches the report of the named node, which may be the local node.
//
// Errors: [ErrUnsupported], [*unicast.Error], or an error for a malformed report.
func (r *Reporter) Ask(ctx context.Context, node string, q Query) (Answer, error) {
	if r.isSelf(node) {
		report, err := r.Report(ctx, q)
		return Answer{Report: report}, err
	}
	return r.askPeer(ctx, node, wireQuery{Query: q})
}

func (r *Reporter) isSelf(node string) bool {
	m, ok := r.parts.Cluster.Member(node)
	return ok && m.Instance == r.parts.Cluster.Instance()
}

func (r *Reporter) askPeer(ctx context.Context, node string, q wireQuery) (Answer, error) {
	body, _ := json.Marshal(q) // cannot fail
	sent := time.Now()
	reply, err := friend.Of(r.parts.Mail).RequestReserved(ctx, node, protocol.TopicStatus, body)
	took := time.Since(sent)
	if errors.Is(err, unicast.ErrNoListener) {
		return Answer{}, fmt.Errorf("status: ask %s: %w", node, ErrUnsupported)
	} else if err != nil {
		return Answer{}, err
	}
	report, err := parseReport(reply)
	if err != nil {
		return Answer{}, fmt.Errorf("status: ask %s: %w", node, err)
	}
	// As in NTP, assume that each direction took half of the time that the peer did not spend on the report.
	oneWay := (took - min(max(report.Finished.Sub(report.Begun), 0), took)) / 2
	return Answer{Report: report, Ahead: report.Begun.Sub(sent.Add(oneWay)), Margin: oneWay}, nil
}

func (r *Reporter) answer(ctx context.Context, from string, body []byte) ([]byte, error) {
	var q wireQuery
	if len(body) > maxQuery || json.Unmarshal(body, &q) != nil {
		return nil, errors.New("the status query is malformed")
	}
	limit := min(maxReport, friend.Of(r.parts.Mail).MaxReserved()-wiring.LargeHeaderSpace)
	if q.Backlog {
		report := new(Report)
		report.Backlog = r.reportBacklog(q.Group)
		return encodeWithin(limit, report)
	}
	hidden := func(topic string) bool {
		return !slices.ContainsFunc([]string{"send", "request", "push", "outbox", "publish"}, func(kind string) bool { return friend.Of(r.parts.Mail).Allows(ctx, kind, topic) })
	}
	report, err := r.report(ctx, q.Query, hidden)
	if err != nil {
		return nil, err
	}
	report.Reload.Error = ""
	report.Exposed = slices.DeleteFunc(report.Exposed, func(p Exposed) bool { return !friend.Of(r.parts.Mail).Allows(ctx, "dial", p.Name) })
	for i, f := range report.Forbidden {
		if f.From != from && hidden(f.Topic) {
			report.Forbidden[i].Topic = ""
		}
	}
	overloads := report.Overloads
	for i, episode := range overloads {
		if hidden(episode.Topic) {
			overloads[i].Topic = ""
		}
	}
	denials := report.OutboxUsage.Denials
	isServer := slices.Contains(replication.Servers(r.OutboxAt()), from) // a server can read all jobs anyway
	for i, d := range denials {
		if !isServer && hidden(d.Topic) {
			denials[i].Topic = ""
		}
	}
	report.Unheard = slices.DeleteFunc(report.Unheard, func(u Unheard) bool { return hidden(u.Topic) })
	for i, u := range report.Unheard {
		if hidden(u.Near) {
			report.Unheard[i].Near = ""
		}
	}
	return encodeWithin(limit, report)
}

// encodeWithin encodes the report, shortening it until it fits in limit bytes. It first drops the activity, which no
// diagnosis depends on. It then halves the longer of the group and handler lists, which are sorted by importance. If
// that is not enough, it omits the membership.
func encodeWithin(limit int, report *Report) ([]byte, error) {
	wire := wireReport{report, &report.Detail}
	jobs := &wire.Backlog
	for {
		b, err := json.Marshal(wire)
		switch {
		case len(b) <= limit:
			return b, err
		case shortenActivity(wire.Activity):
		case len(jobs.Groups) > len(report.Handlers):
			jobs.Groups, jobs.Incomplete = jobs.Groups[:len(jobs.Groups)/2], backlog.TooManyGroups
		case len(report.Handlers) > 0:
			keep := len(report.Handlers) / 2
			report.MoreHandlers += len(report.Handlers) - keep
			report.Handlers = report.Handlers[:keep]
		default:
			report.Membership = Membership{}
			return json.Marshal(wire)
		}
	}
}
