// Package servicesync copies the services that do not fit a node's metadata from their owner to its peers.
//
// The metadata carries only their revision. A peer that wants a new one sends a service query ([Fetcher]). The owner
// answers with the changes or with the whole set ([Own]), in a packet or over a stream.
package servicesync

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/await"
)

const (
	maxQueries = 16                     // unanswered at a time
	queryGap   = 100 * time.Millisecond // between two queries to one node
	spread     = 500 * time.Microsecond // per member, since all hear of a change at nearly the same time
	maxBackoff = 30 * time.Second       // between attempts that fail
)

// Fetcher keeps the fetched services up to date, with one goroutine for each node whose services are behind.
type Fetcher struct {
	Send    func(ctx context.Context, owner *roster.Record, q codec.ServiceQuery) // fills in the sender
	Store   func(owner *roster.Record, a *Answer) error                           // leads to Update; a is nil after a timeout
	Spawn   func(func()) bool
	Timeout func(owner *roster.Record) time.Duration // for the answer to a packet; four times as long after a stream. owner may be nil

	answers sync.Map // chan *Answer, by the token of the query
	slots   chan struct{}

	mu      sync.Mutex
	fetches map[string]*fetch // by node name, however often the node restarts
}

type fetch struct {
	owner  *roster.Record // the latest; guarded by Fetcher.mu
	due    time.Time      // when a repeated query, too, should have been answered; guarded by Fetcher.mu
	cancel context.CancelFunc
}

// Answer is an encoded codec.ServiceAnswer and, with certificates, its seal.
type Answer struct{ Seal, Body []byte }

// Update takes the current record of name, which may be nil. If its services are behind and wanted, they are fetched
// within ctx, and Update returns when that is due.
func (f *Fetcher) Update(ctx context.Context, name string, r *roster.Record, members int, wanted bool) (due time.Time) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.fetches == nil {
		f.fetches, f.slots = make(map[string]*fetch), make(chan struct{}, maxQueries)
	}
	delay := rand.N(time.Duration(members)*spread + 1)
	due = time.Now().Add(delay + 2*f.Timeout(r))
	if running := f.fetches[name]; running != nil {
		if r.Alive() && r.Key == running.owner.Key {
			// The same instance: the running fetch goes on, towards the latest revision.
			if !running.owner.Behind() {
				// It had caught up, so the time for this revision begins now.
				running.due = due
			}
			running.owner = r
			return running.due
		}
		running.cancel()
		delete(f.fetches, name)
		delay += queryGap
	}
	if wanted && r.Alive() && r.Behind() {
		ctx, cancel := context.WithCancel(ctx)
		f.fetches[name] = &fetch{r, due, cancel}
		f.Spawn(func() { f.run(ctx, name, delay) })
	}
	return due
}

// run queries a node until its services are up to date. After a failure it uses streams, less and less often.
func (f *Fetcher) run(ctx context.Context, name string, delay time.Duration) {
	var a *Answer
	var err error
	backoff := await.Backoff{Min: f.Timeout(nil) / 4, Max: maxBackoff}
	for await.Sleep(ctx, delay) {
		owner := f.ownerIfBehind(ctx, name)
		if owner == nil {
			return
		}
		q := codec.ServiceQuery{Token: wire.RandomID(), Owner: owner.Instance, Since: owner.Fetched.Revision, Stream: err != nil}
		if err != nil && a != nil {
			q.Since = 0 // the changes did not fit
		}
		a = f.query(ctx, owner, q)
		if a == nil && ctx.Err() != nil {
			// The fetch was ended, so the query does not count as lost.
			return
		}
		delay = backoff.Next()
		err = f.Store(owner, a)
		if err == nil {
			delay = queryGap
			backoff.Reset()
		}
	}
}

// ownerIfBehind returns the latest record of name, or ends the fetch and returns nil.
func (f *Fetcher) ownerIfBehind(ctx context.Context, name string) *roster.Record {
	f.mu.Lock()
	defer f.mu.Unlock()
	if ctx.Err() != nil {
		// Update has removed this fetch, or the node stops. The entry may be a successor's.
		return nil
	}
	running := f.fetches[name]
	if running.owner.Behind() {
		return running.owner
	}
	running.cancel()
	delete(f.fetches, name)
	return nil
}

// query sends q when a slot is free, and returns the answer or nil.
func (f *Fetcher) query(ctx context.Context, owner *roster.Record, q codec.ServiceQuery) *Answer {
	select {
	case f.slots <- struct{}{}:
		defer func() { <-f.slots }()
	case <-ctx.Done():
		return nil
	}
	timeout := f.Timeout(owner)
	if q.Stream {
		timeout *= 4
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	answered := make(chan *Answer, 1)
	f.answers.Store(q.Token, answered)
	defer f.answers.Delete(q.Token)
	f.Send(ctx, owner, q)
	select {
	case a := <-answered:
		return a
	case <-ctx.Done():
		return nil
	}
}

// Deliver passes an answer to the query with that token, and reports whether one was waiting. It keeps the slices.
func (f *Fetcher) Deliver(token uint64, seal, body []byte) bool {
	answered, ok := f.answers.LoadAndDelete(token)
	if ok {
		answered.(chan *Answer) <- &Answer{seal, body}
	}
	return ok
}

// Apply validates the answer against the record that the query was made for. It returns the new set and its changes.
func (raw *Answer) Apply(owner *roster.Record) (set roster.Services, changes []codec.Service, err error) {
	a, err := codec.ParseServiceAnswer(raw.Body)
	switch {
	case err != nil:
		return set, nil, err
	case a.Owner != owner.Instance:
		return set, nil, errors.New("the response is from another instance")
	case a.Revision < owner.Revision:
		return set, nil, fmt.Errorf("the response has revision %d, older than the gossiped %d", a.Revision, owner.Revision)
	case a.Base != 0 && a.Base != owner.Fetched.Revision:
		return set, nil, fmt.Errorf("the response is based on revision %d instead of %d", a.Base, owner.Fetched.Revision)
	case a.Base != 0:
		// The answer has only the changes since the fetched set.
		set = owner.Fetched
	}
	if set, err = set.With(a.Revision, a.Services...); err == nil && set.Len() != a.Total {
		err = fmt.Errorf("the response results in %d services instead of %d", set.Len(), a.Total)
	}
	return set, a.Services, err
}
