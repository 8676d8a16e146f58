package status

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/broadcast"
	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/monitor/meter"
	"github.com/parley-mesh/parley/internal/monitor/replication"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/internal/stamp"
	"github.com/parley-mesh/parley/outbox"
	"github.com/parley-mesh/parley/unicast"
)

// Parts holds the components of the node that a Reporter reads.
type Parts struct {
	Cluster   *cluster.Node          // required
	Mail      *unicast.Messenger     // required
	Broadcast *broadcast.Broadcaster // required
	Outbox    *outbox.Outbox         // may be nil
	Inbox     *outbox.Inbox          // may be nil
	DataDir   string                 // may be empty
	Limits    func() []meter.Limit   // may be nil
}

// Reporter records a node's recent history, answers status queries and queries other nodes. It is safe for
// concurrent use.
type Reporter struct {
	parts   Parts
	ctx     context.Context // cancelled by Close
	cancel  context.CancelFunc
	wg      sync.WaitGroup
	probing chan struct{} // limits the concurrent probes of roundTrip

	outboxes outboxes
	servers  serverCache
	activity activityLog

	longestLink atomic.Int64 // the longest round-trip time in the latest link check

	mu       sync.Mutex
	steps    []sample  // one per Step, oldest first
	latest   [2]sample // the last two samples, for Rates
	events   []Event
	conflict Conflict
	unheard  []Unheard // oldest first
	listens  func(topic string) (ok bool, near string)

	linkRound     *round[[]Link]
	dialBackRound *round[*DialBack]

	forbidden    []Forbidden // oldest first
	readHandlers func() []Handler
	scope        handlerScope
	readReload   func() Reload
	listMaps     func() []Map
	listExposed  func(ctx context.Context, fresh bool) []Exposed

	outboxAt        string
	noSharedOutbox  <-chan struct{} // open while the last successful CheckLocalJob is still valid
	readReplication func() *replication.Status
}

// Start starts a Reporter. Package parley calls it for every node. It fails if the Messenger already has a
// Reporter.
func Start(parts Parts) (*Reporter, error) {
	r := &Reporter{parts: parts, probing: make(chan struct{}, maxProbing)}
	r.outboxes.local = watchOutbox(parts.Outbox, "outbox")
	if dir, err := filepath.Abs(parts.DataDir); err == nil && parts.DataDir != "" { // reports contain absolute paths
		r.parts.DataDir = dir
	}
	r.ctx, r.cancel = context.WithCancel(context.Background())
	r.activity.init()
	s := r.sample()
	r.steps, r.latest = []sample{s}, [2]sample{s, s}
	if err := friend.Of(parts.Mail).Reserve(protocol.TopicStatus, r.answer); err != nil {
		r.cancel()
		return nil, fmt.Errorf("status: %w", err)
	}
	friend.Of(parts.Mail).OnNoListener(r.NoListener)
	friend.Of(parts.Mail).OnForbidden(r.noteForbidden)
	if parts.Inbox != nil {
		friend.Of(parts.Inbox).SetServerCheck(func(_ context.Context, node string) bool { return r.isOutboxServer(node) })
	}
	events := parts.Cluster.Events(r.ctx)
	r.wg.Go(func() { r.recordEvents(events) })
	r.wg.Go(r.recordTraffic)
	return r, nil
}

// Close stops the Reporter's goroutines and waits for them to exit. It always returns nil.
func (r *Reporter) Close() error {
	r.mu.Lock()
	r.cancel() // under the lock, so that no check starts during Wait
	r.mu.Unlock()
	r.wg.Wait()
	return nil
}

// Report returns this node's report. It takes two to five seconds if a port does not respond, and longer on a
// high-latency link. It fails only if ctx is done or the Reporter is closed.
func (r *Reporter) Report(ctx context.Context, q Query) (*Report, error) {
	return r.report(ctx, q, func(string) bool { return false })
}

func (r *Reporter) report(ctx context.Context, q Query, hidden func(topic string) bool) (*Report, error) {
	out := &Report{Version: version(), Begun: time.Now(), Reach: r.reach()}
	var ports sync.WaitGroup
	defer ports.Wait()
	ports.Go(func() { out.Exposed = r.exposed(ctx, q) })
	if q.Peer != "" {
		out.Links = r.roundTrip(ctx, q.Peer)
	} else if err := r.checkNetwork(ctx, q, out); err != nil {
		return nil, fmt.Errorf("status: check of ports: %w", err)
	}
	ports.Wait()
	out.Rates, out.Files, out.Unheard = r.rates(), files(), r.recentUnheard()
	out.Seeds, out.Rejections, out.Waiting = r.seeds(), r.rejections(), r.waiting()
	out.Forbidden, out.Reload, out.Disk = r.recentForbidden(), r.reload(), r.Disk()
	out.Maps, out.Membership, out.Stores = r.maps(), r.membership(), r.faultyStores()
	handlers := r.Handlers()
	for _, h := range first(maxHandlers, handlers) {
		out.Handlers = append(out.Handlers, h.forReport(hidden))
	}
	out.MoreHandlers = len(handlers) - len(out.Handlers)
	out.DeadLetters = r.outboxes.stats().Dead
	out.Backlog = r.reportBacklog("")
	out.Activity = r.reportActivity(handlers)
	out.Overloads = friend.Of(r.parts.Mail).Overloads()
	out.MissedBroadcasts = r.recentlyMissed()
	out.Replication = r.Replication()
	out.OutboxUsage = r.outboxUsage(handlers)
	if r.parts.Limits != nil {
		out.Limits = first(maxList, r.parts.Limits())
	}
	if id := r.parts.Cluster.Identity(); id != nil {
		out.ValidFrom, out.Expires = id.Certificate().NotBefore, id.Certificate().NotAfter
	}
	out.Trust = r.Trust()
	out.Revoked.Entries, out.Revoked.Digest = friend.Of(r.parts.Cluster).Revocations()
	for _, w := range first(maxList, r.parts.Cluster.Warnings()) {
		out.Warnings = append(out.Warnings, w.Problem) // Detail may quote topics that the requesting node may not use
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if time.Since(r.conflict.Time) < Steps*Step {
		out.Conflict = r.conflict
	}
	out.Finished = time.Now()
	return out, nil
}

// version returns the version of this module, even in a program that embeds it.
var version = sync.OnceValue(func() string { return stamp.Current().Version })

func (r *Reporter) seeds() (all []Seed) {
	for _, s := range r.parts.Cluster.Seeds() {
		if !s.Dead {
			continue
		}
		seed := Seed{Addr: s.Seed, Error: fmt.Sprintf("%.300s", s.Err)}
		if _, ok := errors.AsType[*cluster.CertificateError](s.Err); ok {
			seed.Cause = cluster.CauseCertificate
		} else if errors.Is(s.Err, cluster.ErrKeyMismatch) {
			seed.Cause = cluster.CauseOtherKey
		}
		if strings.HasPrefix(s.Seed, "exec:") { // a command and its output may contain credentials
			seed.Addr, seed.Error = "exec:", "see the node's log for the reason"
		}
		all = append(all, seed)
	}
	return first(maxList, all)
}

func (r *Reporter) rejections() (all []Rejection) {
	if own := r.parts.Cluster.Stats().Refusal; own.Node != "" {
		all = append(all, Rejection{Name: own.Node, Cause: cluster.CauseOwnCertificate, Reason: own.Reason, First: byCurrentClock(own.Time), Last: byCurrentClock(own.Time)})
	}
	for _, rejection := range r.parts.Cluster.Rejections() {
		if time.Since(rejection.Last) < Recent {
			rejection.Reason = fmt.Sprintf("%.200s", rejection.Reason)
			rejection.First, rejection.Last = byCurrentClock(rejection.First), byCurrentClock(rejection.Last)
			all = append(all, Rejection(rejection))
		}
	}
	return first(maxList, all)
}

// byCurrentClock adjusts a time recorded by this process for any changes to the system clock since then.
func byCurrentClock(t time.Time) time.Time {
	now := time.Now()
	return now.Add(t.Sub(now))
}
