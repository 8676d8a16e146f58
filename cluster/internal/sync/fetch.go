// Package sync copies the services that do not fit a node's metadata from their owner to its peers.
//
// The metadata carries only their revision. A peer that sees a new one sends a service query ([Fetcher]). The owner
// answers with the changes or with the whole set ([Own]), in a packet or over a stream ([Streams]).
package sync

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
	maxPause   = 30 * time.Second       // between attempts that fail
)

// ErrNoAnswer means that a query timed out.
var ErrNoAnswer = errors.New("no answer")

// Node is what a Fetcher needs from its node.
type Node interface {
	// SendQuery fills in the sender and sends q.
	SendQuery(ctx context.Context, owner *roster.Record, q codec.ServiceQuery)
	// Verify returns nil if the answer comes from owner.
	Verify(owner *roster.Record, seal, answer []byte) error
	// Store puts set into the owner's record, which leads to Update.
	Store(owner *roster.Record, set roster.Services, changes []codec.Service) error
	// Report is told the result of each query, and the size of its answer.
	Report(owner *roster.Record, size int, err error)
}

// Fetcher keeps the fetched services up to date, with one goroutine for each node whose services are behind.
type Fetcher struct {
	node    Node
	spawn   func(func()) bool
	timeout time.Duration
	slots   chan struct{}
	answers sync.Map // chan answer, by the token of the query

	mu      sync.Mutex
	fetches map[string]*fetch // by node name, however often the node restarts
}

type fetch struct {
	owner  *roster.Record // the latest; guarded by Fetcher.mu
	cancel context.CancelFunc
}

type answer struct{ seal, body []byte }

// NewFetcher returns a Fetcher that waits timeout for the answer to a packet, and four times as long after a stream.
func NewFetcher(node Node, spawn func(func()) bool, timeout time.Duration) *Fetcher {
	return &Fetcher{node: node, spawn: spawn, timeout: timeout, slots: make(chan struct{}, maxQueries), fetches: make(map[string]*fetch)}
}

func behind(r *roster.Record) bool { return r.Alive() && r.Revision > r.Fetched.Revision }

// Update takes the current record of name, which may be nil. If its services are behind, they are fetched within ctx.
func (f *Fetcher) Update(ctx context.Context, name string, r *roster.Record, members int) {
	f.mu.Lock()
	defer f.mu.Unlock()
	delay := rand.N(time.Duration(members)*spread + 1)
	if running := f.fetches[name]; running != nil {
		if r.Alive() && r.Key == running.owner.Key {
			running.owner = r
			return
		}
		running.cancel()
		delete(f.fetches, name)
		delay += queryGap
	}
	if behind(r) {
		ctx, cancel := context.WithCancel(ctx)
		f.fetches[name] = &fetch{r, cancel}
		f.spawn(func() { f.run(ctx, name, delay) })
	}
}

// run queries a node until its services are up to date. After a failure it uses streams, less and less often.
func (f *Fetcher) run(ctx context.Context, name string, pause time.Duration) {
	var err error
	backoff := await.Backoff{Min: f.timeout / 4, Max: maxPause}
	for await.Sleep(ctx, pause) {
		owner := f.ownerIfBehind(ctx, name)
		if owner == nil {
			return
		}
		q := codec.ServiceQuery{Token: wire.RandomID(), Owner: owner.Instance, Since: owner.Fetched.Revision, Stream: err != nil}
		if err != nil && err != ErrNoAnswer {
			q.Since = 0 // the changes did not fit
		}
		var size int
		if size, err = f.query(ctx, owner, q); err != nil && ctx.Err() != nil {
			return
		}
		f.node.Report(owner, size, err)
		if pause = backoff.Next(); err == nil {
			pause = queryGap
			backoff.Reset()
		}
	}
}

// ownerIfBehind returns the latest record of name, or ends the fetch and returns nil.
func (f *Fetcher) ownerIfBehind(ctx context.Context, name string) *roster.Record {
	f.mu.Lock()
	defer f.mu.Unlock()
	if ctx.Err() != nil {
		return nil
	}
	running := f.fetches[name]
	if behind(running.owner) {
		return running.owner
	}
	running.cancel()
	delete(f.fetches, name)
	return nil
}

// query sends q when a slot is free, and applies the answer.
func (f *Fetcher) query(ctx context.Context, owner *roster.Record, q codec.ServiceQuery) (size int, err error) {
	select {
	case f.slots <- struct{}{}:
		defer func() { <-f.slots }()
	case <-ctx.Done():
		return 0, ErrNoAnswer
	}
	timeout := f.timeout
	if q.Stream {
		timeout *= 4
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	answered := make(chan answer, 1)
	f.answers.Store(q.Token, answered)
	defer f.answers.Delete(q.Token)
	f.node.SendQuery(ctx, owner, q)
	select {
	case a := <-answered:
		return len(a.body), f.apply(owner, a)
	case <-ctx.Done():
		return 0, ErrNoAnswer
	}
}

// Deliver passes an answer to the query with that token, and reports whether one was waiting. It keeps the slices.
func (f *Fetcher) Deliver(token uint64, seal, body []byte) bool {
	answered, ok := f.answers.LoadAndDelete(token)
	if ok {
		answered.(chan answer) <- answer{seal, body}
	}
	return ok
}

// apply validates an answer against the record that the query was made for, and stores the result.
func (f *Fetcher) apply(owner *roster.Record, raw answer) error {
	if err := f.node.Verify(owner, raw.seal, raw.body); err != nil {
		return err
	}
	a, err := codec.ParseServiceAnswer(raw.body)
	set := owner.Fetched
	switch {
	case err != nil:
		return err
	case a.Owner != owner.Instance:
		return errors.New("the answer is from another instance")
	case a.Revision < owner.Revision:
		return fmt.Errorf("the answer has revision %d, older than the gossiped %d", a.Revision, owner.Revision)
	case a.Base == 0:
		set = roster.Services{}
	case a.Base != set.Revision:
		return fmt.Errorf("the answer builds on revision %d instead of %d", a.Base, set.Revision)
	}
	if set, err = set.With(a.Revision, a.Services...); err != nil {
		return err
	}
	if set.Len() != a.Total {
		return fmt.Errorf("the answer leads to %d services instead of %d", set.Len(), a.Total)
	}
	return f.node.Store(owner, set, a.Services)
}
