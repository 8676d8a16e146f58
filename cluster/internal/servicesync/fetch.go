// Package servicesync lets peers fetch those of a node's services that do not fit in its metadata.
//
// The metadata carries only the services' revision. A peer that needs a newer revision sends a service query
// ([Fetcher]). The owner answers with the changes or with the whole set ([Own]), in a packet or over a stream.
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
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
)

const (
	maxQueries = 16                     // maximum concurrent queries
	queryGap   = 100 * time.Millisecond // minimum interval between queries to one node
	spread     = 500 * time.Microsecond // multiplied by the member count, the longest random delay before a first query
	maxBackoff = 30 * time.Second       // maximum delay between failed attempts
)

// Fetcher keeps fetched services up to date. It runs one goroutine for each node whose services are outdated.
type Fetcher struct {
	Send func(ctx context.Context, owner *roster.Record, q wirefmt.ServiceQuery) // sends q after filling in the sender
	// Store stores an answer, and must cause a call of Update. The answer is nil if the query timed out.
	Store   func(owner *roster.Record, a *Answer) error
	Spawn   func(func()) bool
	Timeout func(owner *roster.Record) time.Duration // timeout for a packet query, multiplied by four for a stream; owner may be nil

	answers sync.Map // maps each query's token to a chan *Answer
	slots   chan struct{}

	mu      sync.Mutex
	fetches map[string]*fetch // by node name, so that restarts do not add entries
}

type fetch struct {
	owner  *roster.Record // the latest record; guarded by Fetcher.mu
	due    time.Time      // deadline for an answer, allowing for one retry; guarded by Fetcher.mu
	cancel context.CancelFunc
}

// Answer is an encoded wirefmt.ServiceAnswer and, with certificates, its seal.
type Answer struct{ Seal, Body []byte }

// Update gives the Fetcher the current record r of the named node, or nil if there is none. If wanted is true and the
// node's services are outdated, it starts a fetch, which ctx can cancel. It returns the time by which the fetch should
// complete.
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
			// The instance is unchanged, so the running fetch continues toward the latest revision.
			if !running.owner.Behind() {
				// The fetch had caught up, so set a new deadline for this revision.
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

// run queries a node until its services are up to date. After a failure, it switches to streams and backs off.
func (f *Fetcher) run(ctx context.Context, name string, delay time.Duration) {
	var a *Answer
	var err error
	backoff := await.Backoff{Min: f.Timeout(nil) / 4, Max: maxBackoff}
	for await.Sleep(ctx, delay) {
		owner := f.ownerIfBehind(ctx, name)
		if owner == nil {
			return
		}
		q := wirefmt.ServiceQuery{Token: wire.RandomID(), Owner: owner.Instance, Since: owner.Fetched.Revision, Stream: err != nil}
		if err != nil && a != nil {
			q.Since = 0 // the changes could not be applied, so request the whole set
		}
		a = f.query(ctx, owner, q)
		if a == nil && ctx.Err() != nil {
			// The fetch was cancelled, so the query does not count as lost.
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

func (f *Fetcher) ownerIfBehind(ctx context.Context, name string) *roster.Record {
	f.mu.Lock()
	defer f.mu.Unlock()
	if ctx.Err() != nil {
		// Update has cancelled this fetch, or the node is stopping. The map entry may belong to a newer fetch.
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

func (f *Fetcher) query(ctx context.Context, owner *roster.Record, q wirefmt.ServiceQuery) *Answer {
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

// Deliver passes an answer to the query with the given token, and reports whether one was waiting. It retains the
// slices.
func (f *Fetcher) Deliver(token uint64, seal, body []byte) bool {
	answered, ok := f.answers.LoadAndDelete(token)
	if ok {
		answered.(chan *Answer) <- &Answer{seal, body}
	}
	return ok
}

// Apply validates the answer against the record for which the query was made. It returns the new set and the changes.
func (raw *Answer) Apply(owner *roster.Record) (set roster.Services, changes []wirefmt.Service, err error) {
	a, err := wirefmt.ParseServiceAnswer(raw.Body)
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
		set = owner.Fetched
	}
	if set, err = set.With(a.Revision, a.Services...); err == nil && set.Len() != a.Total {
		err = fmt.Errorf("the response results in %d services instead of %d", set.Len(), a.Total)
	}
	return set, a.Services, err
}
