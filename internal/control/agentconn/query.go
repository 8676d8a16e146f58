package agentconn

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/control/frame"
	"github.com/parley-mesh/parley/internal/messaging/fanout"
	"github.com/parley-mesh/parley/internal/text/display"
)

// queryVersion is the first protocol version with the query frame.
const queryVersion = 9

// probeTimeout is how long the agent of a silent query has to show that it still responds.
const probeTimeout = 2 * time.Second

// Query is a query that the agent schedules. One goroutine must call Receive, while another calls Report.
type Query struct {
	stream   *Stream
	timeout  time.Duration
	giveUpAt time.Time // set once the query has been canceled
	attached frame.FromAgent

	replies chan frame.FromAgent      // has space for every node; closed by Receive
	broken  atomic.Pointer[api.Fault] // why the remaining replies will not arrive
}

// OpenQuery returns once the agent has listed the nodes of q. No request is sent before [Query.Report] is called. An
// error is an *api.Fault with the outcome NOT DELIVERED.
func (l *Link) OpenQuery(ctx context.Context, q api.Query) (query *Query, err error) {
	retrying, cancel := context.WithTimeout(ctx, q.Timeout)
	defer cancel()
	err = Reconnect(retrying, func(func()) (isWindowFull bool, err error) {
		query, isWindowFull, err = l.tryQuery(ctx, q)
		return isWindowFull, err
	})
	if f, ok := errors.AsType[*api.Fault](err); ok {
		f.Outcome = api.NotDelivered
	}
	return query, err
}

func (l *Link) tryQuery(ctx context.Context, q api.Query) (_ *Query, isWindowFull bool, _ error) {
	stream, err := l.OpenStream(ctx, &frame.FromClient{
		Type: frame.TypeQuery, SendOptions: q.SendOptions, Headers: q.Headers, Body: q.Body,
		Timeout: q.Timeout, Parallel: q.Parallel, FailFast: q.FailFast,
	})
	if err != nil {
		return nil, false, err
	}
	query := &Query{stream: stream, timeout: q.Timeout}
	f, err := query.next(ctx)
	switch {
	case err != nil:
		stream.Close()
		return nil, false, err
	case stream.session.conn.welcome.Version < queryVersion:
		const why = "the agent is too old to run this client's queries"
		return nil, false, api.Failed(api.CodeUsage, api.NotDelivered, "request to "+q.Target(), why, api.Advise("upgrade Parley and restart the agent"), nil)
	case f.Audience == nil:
		return nil, f.WindowFull, FaultIn(f)
	}
	query.attached, query.replies = *f, make(chan frame.FromAgent, f.Audience.Size())
	return query, false, nil
}

// next returns the agent's next frame. When ctx is done, it cancels the query and waits briefly for the true outcomes.
func (q *Query) next(ctx context.Context) (f *frame.FromAgent, err error) {
	for q.giveUpAt.IsZero() {
		f, err = q.stream.Next(ctx, max(q.timeout, probeTimeout))
		if err != nil && ctx.Err() == nil { // the agent may be waiting for a handler that has outlived its request
			q.stream.Send(&frame.FromClient{Type: frame.TypeHello})
			f, err = q.stream.Next(ctx, probeTimeout)
		}
		if err != nil && ctx.Err() != nil {
			q.stream.Send(&frame.FromClient{Type: frame.TypeCancel})
			q.giveUpAt = time.Now().Add(q.stream.session.client.Grace)
		} else if err != nil || f.Type != frame.TypeWelcome {
			return f, err
		}
	}
	return q.stream.Next(context.WithoutCancel(ctx), max(time.Until(q.giveUpAt), time.Nanosecond))
}

// Receive reads the replies until the query finishes or fails, without waiting for Report. ctx cancels the query.
func (q *Query) Receive(ctx context.Context) {
	defer close(q.replies)
	defer q.stream.Close()
	for missing := cap(q.replies); missing > 0; {
		f, err := q.next(ctx)
		if fault, ok := errors.AsType[*api.Fault](err); ok {
			q.broken.Store(fault)
			return
		}
		if f.Type == frame.TypeReply {
			q.replies <- *f
			missing--
		}
	}
}

// Drain makes the agent skip the nodes that it has not asked yet.
func (q *Query) Drain() { q.stream.Send(&frame.FromClient{Type: frame.TypeDrain}) }

// Report starts the query, and yields exactly one reply for each node. A node keeps its slot until yield returns. ctx
// must be the context of Receive.
func (q *Query) Report(ctx context.Context, yield func(api.Reply) bool) {
	askable := 0 // the number of nodes that the agent may have asked
	grant := func(seq uint64, slots int) {
		if seq != 0 && ctx.Err() == nil && q.broken.Load() == nil && !q.stream.session.HasEnded() {
			q.stream.Send(&frame.FromClient{Type: frame.TypeAnswer, Seq: seq})
			askable += slots
		}
	}
	grant(q.attached.Seq, q.attached.Parallel)
	reported := make(map[string]bool)
	for f := range q.replies {
		reported[f.Node] = true
		if !yield(replyIn(&f)) {
			return
		}
		grant(f.Seq, 1)
	}
	nodes, unreached := q.attached.Audience.Nodes, slices.Sorted(maps.Keys(q.attached.Audience.Unreached))
	for i, node := range slices.Concat(nodes, unreached) {
		if !reported[node] && !yield(q.lostReply(node, i < min(askable, len(nodes)))) {
			return
		}
	}
}

func replyIn(f *frame.FromAgent) api.Reply {
	switch {
	case f.Error == nil:
		return api.Reply{Node: f.Node, Body: f.Reply}
	case f.Seq == 0 && f.Error.Code == api.CodeCanceled:
		return api.Reply{Node: f.Node, Fault: api.NewFault(api.CodeCanceled, api.NotDelivered, f.Error.Message, fanout.ErrSkipped)}
	}
	f.Error.Output = f.Reply
	return api.Reply{Node: f.Node, Fault: f.Error}
}

func (q *Query) lostReply(node string, mayBeAsked bool) api.Reply {
	broken := q.broken.Load()
	outcome, next, cause := api.NotDelivered, "repeat the request for that node", fanout.ErrSkipped
	if mayBeAsked {
		outcome, next, cause = api.Unknown, "check that node before you repeat the request", nil
	}
	return api.Reply{Node: node, Fault: api.Failed(broken.Code, outcome, "request to "+display.Word(node), broken.Why(), api.Advise("%s", next), cause)}
}
