package pubsub

import (
	"context"
	"errors"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/unicast"
)

// maxCollects is how many results are asked for at once from a peer without batched results, one call each.
// They wait for handlers, so more of them would take the slots that fetches and notifications need.
const maxCollects = 64

// awaitedResults is the Acked messages at one peer whose callers still wait. While there are any, one call
// waits at the peer, and returns all results that are ready. So a slow handler delays no other result.
type awaitedResults struct {
	awaited        map[uint64]*awaitedResult // by ack
	confirmed      uint64                    // how many results of the peer have arrived
	stopCollecting context.CancelFunc        // nil unless a goroutine collects

	collects semaphore // of a peer without batched results; nil until needed
}

type awaitedResult struct {
	done   chan struct{}
	result codec.TopicResult
	err    error // why there is no result
}

// outcomeAtLocked returns the outcome of the message h in b: that it has arrived or, with an ack, that it was handled.
func (x *publisher) outcomeAtLocked(p *peer, b *batch, h *codec.TopicHead, isKept bool) outcome {
	arrival, ack, topic := b.arrival(), h.Ack, h.Topic
	var a *awaitedResult
	switch {
	case ack == 0:
		// The node is stopping, so Publish waits for the arrival of a message that has no result.
	case p.extended:
		a = p.expect(ack)
	case p.collects == nil:
		// The first Acked message for an earlier release, which is asked for each result separately.
		p.collects = make(semaphore, maxCollects)
	}
	return outcome{p.name, func(ctx context.Context) (string, error) {
		if a != nil {
			defer x.stopExpecting(p, ack)
		}
		select {
		case <-arrival.done:
		case <-ctx.Done():
			// The batch stays queued, and may still arrive.
			return "", failure(p.name, unicast.Unknown, ctx.Err())
		}
		switch {
		case isKept && errors.Is(arrival.err, errPeerGone): // it follows if the peer returns
			return "", failure(p.name, unicast.Unknown, errPeerGone)
		case arrival.err != nil:
			return "", arrival.err
		case ack == 0:
			return p.name, nil
		case a == nil:
			// The peer runs an earlier release.
			return x.collectOne(ctx, p, ack)
		}
		return a.await(ctx, p.name, topic)
	}}
}

func (r *awaitedResults) expect(ack uint64) *awaitedResult {
	if r.awaited == nil {
		r.awaited = make(map[uint64]*awaitedResult)
	}
	a := &awaitedResult{done: make(chan struct{})}
	r.awaited[ack] = a
	return a
}

func (x *publisher) stopExpecting(p *peer, ack uint64) {
	x.mu.Lock()
	defer x.mu.Unlock()
	delete(p.awaited, ack)
	p.stopIfIdle()
}

// stopIfIdle ends the waiting call when nobody needs it, since the mailbox's Shutdown would wait for it.
func (r *awaitedResults) stopIfIdle() {
	if len(r.awaited) == 0 && r.stopCollecting != nil {
		r.stopCollecting()
		r.stopCollecting = nil
	}
}

// failResults tells all callers that their results will not come.
func (r *awaitedResults) failResults(why error) {
	for _, a := range r.awaited {
		a.err = why
		close(a.done)
	}
	clear(r.awaited)
	r.stopIfIdle()
}

func (a *awaitedResult) await(ctx context.Context, node, topic string) (handledBy string, err error) {
	select {
	case <-a.done:
	case <-ctx.Done():
		return "", failure(node, unicast.Unknown, ctx.Err())
	}
	switch {
	case a.err != nil:
		return "", failure(node, unicast.Unknown, a.err)
	case a.result.Outcome == codec.TopicFailed:
		outcome, cause := unicast.DecodeHandlerError(node, topic, a.result.Status, a.result.Text)
		return "", failure(node, outcome, cause)
	}
	return interpret(node, a.result.Outcome)
}

func (x *publisher) startCollectingLocked(p *peer) {
	if p.stopCollecting != nil || len(p.awaited) == 0 {
		// The call that waits at the peer also brings the new results, or all callers have given up.
		return
	}
	ctx, cancel := context.WithCancel(p.ctx)
	p.stopCollecting = cancel
	confirmed := p.confirmed
	x.tasks.Start(func() { x.collect(ctx, p, confirmed) })
}

// collect asks p for results until ctx ends. Each call confirms the results of the one before, so a lost
// reply loses none.
func (x *publisher) collect(ctx context.Context, p *peer, confirmed uint64) {
	retry := newBackoff()
	for ctx.Err() == nil {
		results, err := x.requestResults(ctx, p, confirmed)
		if err != nil && !errors.Is(err, unicast.ErrNoListener) {
			// The peer keeps its results until they are confirmed, so the next call gets them.
			retry.Sleep(ctx)
			continue
		}
		retry.Reset()

		x.mu.Lock()
		switch {
		case ctx.Err() != nil: // another goroutine may collect by now, and gets these results again
		case err != nil:
			p.failResults(unicast.ErrForgotten) // the peer has closed its topics
		default:
			p.deliver(results)
			confirmed = p.confirmed
		}
		x.mu.Unlock()
	}
}

func (x *publisher) requestResults(ctx context.Context, p *peer, confirmed uint64) (codec.TopicResults, error) {
	// The peer answers within resultWait. The deadline only replaces the mailbox's, which may be shorter.
	ctx, cancel := context.WithTimeout(ctx, time.Hour)
	defer cancel()
	reply, err := x.call(ctx, p.instance, codec.TopicCall{Op: codec.TopicAwaitResults, Number: confirmed})
	if err != nil {
		return codec.TopicResults{}, err
	}
	return codec.ParseTopicResults(reply)
}

// deliver passes results to their callers, as far as those still wait.
func (r *awaitedResults) deliver(results codec.TopicResults) {
	r.confirmed = results.First + uint64(len(results.Results))
	for _, result := range results.Results {
		if a := r.awaited[result.Ack]; a != nil {
			a.result = result
			close(a.done)
			delete(r.awaited, result.Ack)
		}
	}
	r.stopIfIdle()
}

// collectOne asks a peer without batched results for the result of a delivered message.
func (x *publisher) collectOne(ctx context.Context, p *peer, ack uint64) (handledBy string, err error) {
	if !p.collects.acquire(ctx) {
		return "", failure(p.name, unicast.Unknown, ctx.Err())
	}
	defer p.collects.release()
	reply, err := x.call(ctx, p.instance, codec.TopicCall{Op: codec.TopicCollect, Number: ack})
	if e, ok := errors.AsType[*unicast.Error](err); ok {
		if errors.Is(e, context.DeadlineExceeded) { // the handler runs on
			return "", failure(p.name, unicast.Unknown, context.DeadlineExceeded)
		}
		// Even if this call was not delivered, the message was.
		return "", failure(p.name, max(e.Outcome, unicast.Unknown), e.Err)
	}
	if len(reply) != 1 {
		// The peer has evicted the result, and says so by an empty reply.
		return "", failure(p.name, unicast.Unknown, unicast.ErrForgotten)
	}
	return interpret(p.name, codec.TopicOutcome(reply[0]))
}

// interpret returns what outcome.await returns for a result without a handler's error.
func interpret(node string, outcome codec.TopicOutcome) (handledBy string, err error) {
	switch outcome {
	case codec.TopicHandled:
		return node, nil
	case codec.TopicUnmatched:
		// The subscriptions ended before the message arrived, or all of them skipped it.
		return "", nil
	case codec.TopicDeferred:
		return "", ErrDeferred
	case codec.TopicForbidden:
		return "", failure(node, unicast.NotDelivered, unicast.ErrForbidden)
	case codec.TopicUnseen:
		return "", failure(node, unicast.NotDelivered, ErrUnseen)
	case codec.TopicPartlyUnseen:
		return "", failure(node, unicast.Unknown, ErrUnseen)
	case codec.TopicLagged: // other subscriptions there may have handled it
		return "", failure(node, unicast.Unknown, ErrLagged)
	}
	return "", failure(node, unicast.Unknown, unicast.ErrForgotten)
}
