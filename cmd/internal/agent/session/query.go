package session

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"sync"
	"sync/atomic"

	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/control/frame"
)

var errQueryCanceled = errors.New("the query was canceled")

// A query is an attachment that sends a request to many nodes. The client's answers control its progress: answering
// "attached" starts the first requests, and answering a reply frees that node's slot. The client therefore knows which
// nodes may have been asked, even if the session breaks.
type query struct {
	*attachment
	request api.Query

	seq        uint64         // the last seq sent; only the query's goroutine uses it
	unanswered atomic.Int64   // limits the values in answers to one for each slot
	answers    chan struct{}  // closed by a drain frame
	isDrained  bool           // only the reading goroutine uses it
	parked     sync.WaitGroup // replies in the output's parking queue, which "end" must not overtake
}

func (s *session) startQuery(f *frame.FromClient) error {
	request, err := s.checkQuery(f)
	if err != nil {
		return err
	}
	slot, err := s.queries.add(s, f.Ref, len(f.Body))
	if err != nil {
		return err
	}
	ctx, cancel := context.WithCancelCause(s.ctx)
	q := &query{request: request, answers: make(chan struct{}, api.MaxParallel)}
	q.attachment = &attachment{session: s, ref: f.Ref, cancel: cancel, query: q, hasOwnLimit: true}
	q.request.Body, q.request.Consumed = bytes.Clone(f.Body), q.answers
	if err := s.attachments.add(q.attachment); err != nil {
		cancel(nil)
		s.queries.remove(slot)
		return err
	}
	go func() { // stopped by ctx; counted in s.work
		defer s.work.done()
		err := q.run(ctx)
		cancel(nil)
		q.parked.Wait()
		s.queries.remove(slot)
		q.finish(err)
	}()
	return nil
}

func (s *session) checkQuery(f *frame.FromClient) (api.Query, error) {
	if !s.greeted || f.Ref.IsZero() {
		return api.Query{}, usage("a query requires a ref, and a connection that started with hello")
	}
	if f.Node == "" {
		return api.Query{}, usage(`a query requires "to": a group, node names, or "*" for all nodes`)
	}
	timeout := cmp.Or(f.Timeout, s.Timeout)
	// The requests differ only in their node, so check the one that this node would receive.
	sample := api.Delivery{Kind: api.KindRequest, SendOptions: f.SendOptions}
	sample.Node, _ = s.Agent.Self()
	if err := s.Check(&sample, timeout); err != nil {
		return api.Query{}, err
	}
	q := api.Query{SendOptions: sample.SendOptions, Headers: f.Headers, Timeout: timeout, Parallel: f.Parallel, FailFast: f.FailFast}
	q.Node = f.Node
	return q, q.Check()
}

// run sends "attached" and a reply for every node. It fails only before "attached".
func (q *query) run(ctx context.Context) error {
	listing, cancel := context.WithTimeout(ctx, q.request.Timeout)
	audience, err := q.Agent.Audience(listing, q.request.ForAudience())
	cancel()
	if ctx.Err() != nil && context.Cause(ctx) != errQueryCanceled {
		return context.Cause(ctx) // the agent is shutting down, so the client can resend the query
	}
	if err != nil {
		return err
	}
	parallel := q.request.Concurrency(audience)
	if err := q.Requests.Take(parallel); err != nil {
		return windowFull("%v", err)
	}
	defer q.Requests.Release(parallel)

	q.isAnnounced.Store(true)
	q.send(frame.FromAgent{Type: frame.TypeAttached, Ref: q.ref, Seq: q.nextSeq(), Audience: &audience, Parallel: parallel})
	select {
	case _, isAnswered := <-q.answers:
		if !isAnswered {
			q.cancel(errQueryCanceled)
		}
	case <-ctx.Done():
	}
	for reply := range q.request.Run(ctx, audience, q.deliverNow) {
		_, isUnreached := audience.Unreached[reply.Node]
		q.sendReply(reply, !isUnreached && !reply.IsSkipped())
	}
	return nil
}

func (q *query) sendReply(reply api.Reply, hasSlot bool) {
	r := parkedReply{to: q.session, ref: q.ref, member: reply.Node, body: reply.Body, query: q}
	if hasSlot {
		r.seq = q.nextSeq()
	}
	if reply.Fault != nil {
		r.fault = q.fault(reply.Fault, true)
		r.body, r.fault.Output = r.fault.Output, nil
	}
	if len(r.body) > smallReply {
		q.out.park(r)
		return
	}
	q.out.lock()
	q.out.buf = r.append(q.out.buf)
	q.out.unlockAndFlushSoon()
}

func (q *query) nextSeq() uint64 {
	q.unanswered.Add(1)
	q.seq++
	return q.seq
}

func (q *query) noteAnswer() {
	if !q.isDrained && q.unanswered.Load() > 0 {
		q.unanswered.Add(-1)
		q.answers <- struct{}{}
	}
}

// stopStarting skips the nodes that have not been asked yet, and lets the running requests finish.
func (q *query) stopStarting() {
	if !q.isDrained {
		q.isDrained = true
		close(q.answers)
	}
}
