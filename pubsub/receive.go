package pubsub

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/unicast"
)

const (
	maxResults  = 1 << 16     // of Acked messages, until they are collected; a name gets a sixteenth
	maxMarks    = 64          // of one name
	collectTime = time.Minute // after which a result may be forgotten
	sweepEvery  = 1024        // Acked messages
)

// source is what this node remembers of the publishers with one name. Observers may share a name.
type source struct {
	marks   []mark // least recently used first
	results map[ackID]*result
	used    uint64 // subscriber.batches at its latest batch
}

// mark is the latest batch of an instance. A repeated batch is ignored.
type mark struct{ id, number uint64 }

type ackID struct {
	instance
	number uint64
}

// result is what this node's subscriptions made of an Acked message.
type result struct {
	arrived time.Time
	code    codec.TopicOutcome
	done    chan struct{}

	mu       sync.Mutex
	pending  int
	touched  bool  // by a subscription that did not skip or defer it
	deferred bool  // by any subscription
	unseen   bool  // by a subscription that should have handled it
	err      error // the first
}

// errLaggedHere differs from ErrLagged, which a handler could return.
var errLaggedHere = errors.New("lagged")

// finish records the result of one subscription. r may be nil.
func (r *result) finish(err error) {
	if r == nil {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	switch {
	case errors.Is(err, ErrDeferred):
		r.deferred = true
	case errors.Is(err, ErrUnseen):
		r.unseen = true
	case r.err == nil && !errors.Is(err, ErrSkip):
		r.err, r.touched = err, true
	}
	if r.pending--; r.pending == 0 {
		close(r.done)
	}
}

// serveBatch queues the runs of a batch. It never waits for a handler.
func (x *subscriber) serveBatch(ctx context.Context, from instance, c *call) (forbidden []byte) {
	x.mu.Lock()
	defer x.mu.Unlock()
	if !x.advance(from, c.Number) {
		return nil
	}
	subs := make([]*Subscription, 0, 64)
	for _, r := range c.runs {
		r.from, subs = from.name, subs[:0]
		code, counter := codec.TopicHandled, &x.count.received
		if !x.allows(ctx, r) {
			code, counter, forbidden = codec.TopicForbidden, &x.count.forbidden, []byte(r.Topic)
		} else if subs = x.appendMatching(subs, r); len(subs) == 0 {
			code, counter = codec.TopicUnmatched, &x.count.unmatched
		}
		if r.Kind != codec.TopicGap {
			counter.Add(uint64(r.Count))
		}
		r.copyFor(subs)
		if r.Ack != 0 {
			r.result = &result{arrived: time.Now(), code: code, pending: len(subs), done: make(chan struct{})}
			x.remember(ackID{from, r.Ack}, r.result)
		}
		for _, s := range subs {
			s.push(r)
		}
	}
	return forbidden
}

// advance reports whether a batch is new. x.mu is held.
func (x *subscriber) advance(from instance, number uint64) bool {
	s := x.sources[from.name]
	if s == nil {
		s = &source{results: make(map[ackID]*result)}
		x.forgetSources()
		x.sources[from.name] = s
	}
	if i := slices.IndexFunc(s.marks, func(m mark) bool { return m.id == from.id }); i >= 0 {
		if number <= s.marks[i].number {
			return false
		}
		s.marks = slices.Delete(s.marks, i, i+1)
	}
	x.batches++
	s.marks, s.used = append(s.marks[max(0, len(s.marks)+1-maxMarks):], mark{from.id, number}), x.batches
	return true
}

// forgetSources removes what short-lived publishers have left behind, once that is much. x.mu is held.
func (x *subscriber) forgetSources() {
	if len(x.sources) < 3*maxPeers {
		return
	}
	for name, s := range x.sources {
		if _, member := x.node.Member(name); !member && x.batches-s.used > maxPeers {
			x.results -= len(s.results)
			delete(x.sources, name)
		}
	}
}

func (x *subscriber) allows(ctx context.Context, r *run) bool {
	if x.node.Identity() == nil || x.mail.Allows(ctx, "publish", r.Topic) || r.Topic == "" && x.mail.AllowsSome(ctx, "publish") {
		return true
	}
	x.mail.NoteForbidden(r.from, "publish", r.Topic)
	x.log.Warn("message rejected by the policy", "peer", r.from, "kind", "publish", "topic", r.Topic)
	return false
}

// appendMatching appends the subscriptions outside of groups that r is for. x.mu is held.
func (x *subscriber) appendMatching(subs []*Subscription, r *run) []*Subscription {
	add := func(e *entry) {
		for _, s := range e.subs {
			if e.group == "" && (r.Through == 0 || r.After < s.revision && s.revision <= r.Through) {
				subs = append(subs, s)
			}
		}
	}
	if r.Topic == "" {
		for _, e := range x.entries {
			add(e)
		}
		return subs
	}
	for e := range x.index.Matching(r.Topic) {
		add(e)
	}
	return subs
}

// remember keeps a result for its publisher, if there is room. x.mu is held.
func (x *subscriber) remember(id ackID, r *result) {
	if x.acks++; x.acks%sweepEvery == 0 {
		x.results = 0
		for _, s := range x.sources {
			maps.DeleteFunc(s.results, func(_ ackID, old *result) bool { return r.arrived.Sub(old.arrived) > collectTime })
			x.results += len(s.results)
		}
	}
	if s := x.sources[id.name]; x.results < maxResults && len(s.results) < maxResults/16 && s.results[id] == nil {
		s.results[id] = r
		x.results++
	}
}

// serveCollect waits for the handlers of an Acked message. The empty reply means that it is forgotten.
func (x *subscriber) serveCollect(ctx context.Context, id ackID) ([]byte, error) {
	x.mu.Lock()
	var r *result
	if s := x.sources[id.name]; s != nil && s.results[id] != nil {
		r = s.results[id]
		delete(s.results, id)
		x.results--
	}
	x.mu.Unlock()
	if r == nil {
		return nil, nil
	}
	if r.code != codec.TopicHandled {
		return []byte{byte(r.code)}, nil
	}
	select {
	case <-r.done:
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	switch {
	case r.unseen && !r.touched && !r.deferred:
		return []byte{byte(codec.TopicUnseen)}, nil
	case r.unseen && r.err == nil:
		return []byte{byte(codec.TopicPartlyUnseen)}, nil
	case !r.touched && r.deferred:
		return []byte{byte(codec.TopicDeferred)}, nil
	case !r.touched:
		return []byte{byte(codec.TopicUnmatched)}, nil
	case r.err == errLaggedHere:
		return []byte{byte(codec.TopicLagged)}, nil
	}
	return []byte{byte(codec.TopicHandled)}, handlerError(ctx, r.err)
}

// statusError chooses the status of a reply.
type statusError struct {
	error
	status codec.Status
}

func (e statusError) ReplyStatus() codec.Status { return e.status }
func (e statusError) Unwrap() error             { return e.error }

// handlerError keeps a handler's error from passing for a rejection, after which a message is sent again.
// An error that leaves the result open is returned as it is, and the mailbox reports it as UNKNOWN.
func handlerError(ctx context.Context, err error) error {
	if err == nil {
		return nil
	}
	open := errors.Is(err, unicast.ErrNoResult) || ctx.Err() != nil && errors.Is(err, ctx.Err())
	if open && !unicast.IsRejection(err) {
		return err
	}
	return statusError{err, codec.StatusHandlerError}
}
