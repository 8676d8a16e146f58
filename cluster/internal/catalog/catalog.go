// Package catalog keeps track of the services that do not fit into gossip metadata. Package servicesync has the protocol.
//
// A [Catalog] fetches a peer's services when a read needs them, or as soon as they change if it prefetches (fetch.go). It
// answers the queries of peers (answer.go), which must be signed in a secured cluster (request.go). A [Watcher] follows
// the providers of one service.
package catalog

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/part"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/servicesync"
)

// Sender carries queries and answers, which are user messages.
type Sender interface {
	SendPacket(to *roster.Record, msg []byte) error
	SendStream(ctx context.Context, to *roster.Record, msg []byte) error
	RoundTrip(to *roster.Record) time.Duration // to may be nil

	// ReserveMemory charges an answer to the budget of the receiver's host until ctx is done, or returns false.
	ReserveMemory(ctx context.Context, to *roster.Record, bytes int) bool
}

// Publisher provides this node's own services, and signs messages; see package self.
type Publisher interface {
	FurtherServicesLocked() servicesync.Own
	Seal(purpose string, message ...[]byte) ([]byte, error)
}

type Config struct {
	Sender      Sender
	Publisher   Publisher
	VerifySeal  func(name string, seal []byte, purpose string, message ...[]byte) error
	MergeRecord func(raw []byte) *roster.Record // verifies and applies the record that accompanies a query; nil if invalid

	IsSecured bool // queries and answers are signed
	Prefetch  bool // fetch every change, instead of only those that a read needs
	MaxPacket int  // the size of the largest message that fits in a packet
}

// Counts has the counters of cluster.ServiceStats.
type Counts struct {
	Asked, Learned, LearnedBytes, Lost, Rejected, Unasked       atomic.Uint64
	Served, ServedBytes, Unsent, Busy, FromStrangers, Malformed atomic.Uint64
}

// Catalog fetches the services of peers into the roster, and answers their queries.
type Catalog struct {
	part.Env
	Config
	Counts Counts

	fetcher      *servicesync.Fetcher
	requestsSent atomic.Uint64

	// The roster's lock guards this block.
	requestsSeen map[string]uint64 // highest request number by kind and instance
	watchers     map[*Watcher]struct{}
}

func New(env part.Env, config Config) *Catalog {
	c := &Catalog{Env: env, Config: config, requestsSeen: make(map[string]uint64), watchers: make(map[*Watcher]struct{})}
	c.fetcher = &servicesync.Fetcher{Send: c.sendQuery, Store: c.storeAnswer, Spawn: env.Go, Timeout: c.answerTime}
	env.Roster.Removals.Subscribe(func(r *roster.Record) { c.updateLocked(r.Name) })
	env.Roster.Changes.Subscribe(func(change roster.Change) {
		if change.IsListed() {
			c.updateLocked(change.Record.Name)
		}
	})
	return c
}

// updateLocked is called when the current record of a name has changed.
func (c *Catalog) updateLocked(name string) {
	r := c.Table.Current(name)
	c.updateFetchLocked(name, r)
	for w := range c.watchers {
		if c.updateWatcherLocked(w, name, r) {
			w.Notify()
		}
	}
}

// updateFetchLocked starts or stops fetching the named node's services. r is the node's current record, or nil.
func (c *Catalog) updateFetchLocked(name string, r *roster.Record) {
	c.fetcher.Update(c.Ctx, name, r, c.Table.Live, c.Prefetch)
}

// DemandLocked starts fetching r's services if a lookup of service needs them. An empty service means any service. It
// returns the fetch's deadline, or the zero time if no fetch is needed. r must be the current record for its name.
func (c *Catalog) DemandLocked(r *roster.Record, service string) (due time.Time) {
	if r.Alive() && r.NeedsFetch(service) {
		return c.fetcher.Update(c.Ctx, r.Name, r, c.Table.Live, true)
	}
	return due
}

// FollowsLocked reports whether r is known to offer service, and this node fetches each of r's changes immediately. If
// so, Lookup returns the last known endpoint while r's services are being fetched.
func (c *Catalog) FollowsLocked(r *roster.Record, service string) bool {
	isFollowed := c.Prefetch
	for w := range c.watchers {
		isFollowed = isFollowed || w.service == service && w.providers[r.Name] == r.Endpoint(service)
	}
	return isFollowed && r.Offer(service) != ""
}

// RepeatQueries restarts the pending fetches. It requires Prefetch, because it would otherwise only cancel them.
func (c *Catalog) RepeatQueries() {
	c.Roster.RLock()
	defer c.Roster.RUnlock()
	for r := range c.Table.Listed() {
		if r.Alive() && r.Behind() {
			c.updateFetchLocked(r.Name, nil)
			c.updateFetchLocked(r.Name, r)
		}
	}
}
