package cluster

import (
	"context"
	"net"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/pace"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/servicesync"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
)

// catalog manages the services that do not fit into gossip metadata. It decides when to fetch them from peers, answers
// the peers' queries, and notifies the watchers of a service's providers. Package servicesync implements the protocol.
type catalog struct {
	node     *Node
	fetcher  *servicesync.Fetcher
	watchers map[*providerWatcher]struct{} // guarded by Node.mu
}

func newCatalog(n *Node) *catalog {
	c := &catalog{node: n, watchers: make(map[*providerWatcher]struct{})}
	c.fetcher = &servicesync.Fetcher{Send: c.sendQuery, Store: c.storeAnswer, Spawn: n.spawn, Timeout: c.answerTime}
	return c
}

// updateFetchLocked starts or stops fetching the named node's services. r is the node's current record, or nil. Node.mu
// is held.
func (c *catalog) updateFetchLocked(name string, r *roster.Record) {
	n := c.node
	c.fetcher.Update(n.ctx, name, r, n.table.Live, c.prefetches())
}

// streamAnswerRate limits the answers sent over streams to one instance.
var streamAnswerRate = pace.Rate{Every: 150 * time.Millisecond, Burst: 1}

// nameAnswerRate limits the answers sent over streams to all instances of one name.
var nameAnswerRate = pace.Rate{Every: 150 * time.Millisecond, Burst: 8}

func (c *catalog) sendQuery(ctx context.Context, owner *roster.Record, q wirefmt.ServiceQuery) {
	n := c.node
	n.count(&n.stats.Services.Asked)
	q.From, q.FromInstance = n.name, n.instance
	payload, err := q.Append(nil)
	if err == nil && n.identity != nil {
		payload, err = n.verifier.signRequest(wire.MsgQuery, payload)
	}
	switch {
	case err != nil:
	case !q.Stream && owner.Leaf: // a leaf does not list observers, so include this node's record
		err = n.sendPacket(owner, wire.UserMsg(wire.MsgQueryWithRecord, wire.Sized(n.record(n.key).Raw), payload))
	case !q.Stream:
		err = n.sendPacket(owner, wire.UserMsg(wire.MsgQuery, payload))
	case n.identity == nil:
		err = n.sendStream(ctx, owner, wire.UserMsg(wire.MsgQuery, payload))
	default: // include the record, because the owner may not list this node
		err = n.sendStream(ctx, owner, wire.UserMsg(wire.MsgQueryWithRecord, wire.Sized(n.record(n.key).Raw), payload))
	}
	if err != nil {
		n.log.Debug("cannot send a service query; retrying", "peer", owner.Name, "err", err)
	}
}

// handleQuery answers a service query without blocking. The answer goes to the address in the sender's record, so a
// forged source address cannot redirect it. record is the record that accompanied the query, if any.
func (c *catalog) handleQuery(record, payload []byte) {
	n := c.node
	request := n.verifier.parseRequest(wire.MsgQuery, payload)
	q, err := wirefmt.ParseServiceQuery(request.Body)
	// Reject a UDP query that includes a record, because the reply would go to any address that the record claims. A
	// leaf accepts such a query, because its home routes the reply.
	if err != nil || record != nil && !q.Stream && !n.isLeaf() {
		n.count(&n.stats.Malformed)
		return
	}
	key := roster.Key(q.From, q.FromInstance)
	from := n.record(key)
	if !from.Alive() && record != nil {
		// The sender is not listed here, but has included its signed record.
		from = n.mergeRecord(record)
	}
	switch {
	case !from.Alive() || from.Key != key || key == n.key || q.Owner != n.instance:
		// The sender is not a live peer, or addressed an earlier instance at this address.
		n.count(&n.stats.Services.FromStrangers)
	case !n.verifier.acceptRequest(request, from):
		n.count(&n.stats.Services.Busy)
	case !c.answer(from, q):
		n.count(&n.stats.Services.Busy)
	}
}

// answer sends the answer to q in a packet if possible, and otherwise over a stream. It returns false if a limit
// prevents the stream.
func (c *catalog) answer(to *roster.Record, q wirefmt.ServiceQuery) bool {
	if !q.Stream && c.sendAnswer(to, q, false) {
		return true
	}
	limiter := &c.node.limiter
	if !limiter.Allow("stream "+to.Key, streamAnswerRate) || !limiter.Allow("streams "+to.Name, nameAnswerRate) {
		return false
	}
	return c.startStreamAnswer(to, q)
}

// startStreamAnswer sends the answer over a stream in the background, or returns false if the memory budget is
// exhausted. The budget is divided by host, so a peer that reads slowly delays only its own host's answers, however
// many node names it uses.
func (c *catalog) startStreamAnswer(to *roster.Record, q wirefmt.ServiceQuery) bool {
	n := c.node
	const connection = 64 << 10 // estimated memory per connection, in bytes
	ctx, release := context.WithCancel(n.ctx)
	if !n.transport.Answers.Acquire(ctx, net.TCPAddrFromAddrPort(to.Addr), connection+n.record(n.key).Fetched.Bytes) {
		release()
		return false
	}
	return n.spawn(func() {
		defer release()
		c.sendAnswer(to, q, true)
	})
}

// answerTime returns the timeout for an instance to answer a query packet. r may be nil.
func (c *catalog) answerTime(r *roster.Record) time.Duration {
	n := c.node
	answer := n.settings.profile.queryTimeout
	var roundTrip time.Duration
	if n.isLeaf() {
		roundTrip = n.homes.roundTrip()
	} else if r != nil && r.Key != n.key {
		roundTrip, _ = n.transport.RoundTrip(r.Key)
	}
	if r != nil && r.Leaf { // allow extra time, because the round trip from home to leaf is unknown
		return 2*answer + 2*roundTrip
	}
	return max(answer, 2*roundTrip)
}

// sendAnswer answers q. It returns false, without sending, if stream is false and the answer does not fit in a
// packet.
func (c *catalog) sendAnswer(to *roster.Record, q wirefmt.ServiceQuery, stream bool) bool {
	n := c.node
	n.mu.RLock()
	own := n.publisher.furtherServicesLocked()
	n.mu.RUnlock()
	answer, err := own.Answer(q)
	var seal []byte
	if err == nil && n.identity != nil {
		seal, err = n.publisher.newSeal(purposeServices, answer) // the signature covers the token, which prevents replays
		seal = wire.Sized(seal)
	}
	msg := wire.UserMsg(wire.MsgAnswer, seal, answer)
	switch {
	case err != nil:
		// The answer could not be encoded or signed, which is counted below.
	case stream:
		// Allow half of the peer's timeout for connecting. The other half is for sending, and is scaled by the
		// answer's size.
		half := 2 * c.answerTime(to)
		ctx, cancel := context.WithTimeout(n.ctx, half+half*time.Duration(len(msg))/wirefmt.MaxServiceSet)
		defer cancel()
		err = n.sendStream(ctx, to, msg)
	case len(msg) > n.maxPacket():
		return false
	default:
		err = n.sendPacket(to, msg)
	}
	if err != nil {
		n.count(&n.stats.Services.Unsent)
		n.log.Debug("services not sent; the peer will repeat its query", "err", err)
	} else {
		n.count(&n.stats.Services.Served)
		n.add(&n.stats.Services.ServedBytes, len(msg))
	}
	return true
}

func (c *catalog) handleAnswer(payload []byte) {
	n := c.node
	var seal []byte
	if n.identity != nil {
		seal, payload = wire.CutSized(payload)
	}
	if token, ok := wirefmt.ServiceAnswerToken(payload); !ok {
		n.count(&n.stats.Malformed)
	} else if !c.fetcher.Deliver(token, seal, payload) {
		n.count(&n.stats.Services.Unasked)
	}
}

// storeAnswer verifies, applies and counts an answer from owner. a is nil if the query timed out.
func (c *catalog) storeAnswer(owner *roster.Record, a *servicesync.Answer) error {
	n := c.node
	if a == nil {
		return n.counted(&n.stats.Services.Lost, context.DeadlineExceeded)
	}
	err := n.verifier.verifySeal(owner.Name, a.Seal, purposeServices, a.Body)
	if err == nil {
		err = c.storeServices(owner, a)
	}
	if err != nil {
		n.quiet.Warn("rejected a node's services", "peer", owner.Name, "err", err)
		return n.counted(&n.stats.Services.Rejected, err)
	}
	n.count(&n.stats.Services.Learned)
	n.add(&n.stats.Services.LearnedBytes, len(a.Body))
	return nil
}

func (c *catalog) storeServices(owner *roster.Record, a *servicesync.Answer) error {
	n := c.node
	set, changes, err := a.Apply(owner)
	if err != nil {
		return err
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	r := n.table.Get(owner.Key)
	if !r.Alive() || r.Revision == 0 {
		return nil // the node is gone, or has no more services to fetch
	}
	if err := n.table.Reserve(set.Weight() - r.Fetched.Weight()); err != nil {
		return err
	}
	for _, s := range changes {
		c.noteIfDisallowed(r, s.Name, s.Endpoint)
	}
	next := *r
	next.Fetched = set
	n.storeLocked(&next)
	return nil
}

func (c *catalog) noteIfDisallowed(r *roster.Record, service, endpoint string) {
	n := c.node
	if !r.Allows(endpoint) {
		n.count(&n.stats.Services.Elsewhere)
		n.quiet.Warn("ignored a service whose host is not the member's address and is not allowed by Config.Endpoints or EndpointDomains", "peer", r.Name, "service", service, "endpoint", endpoint)
	}
}

type providerWatcher struct {
	service   string
	providers map[string]Endpoint  // guarded by Node.mu
	due       map[string]time.Time // deadlines of pending fetches, by name; guarded by Node.mu
	await.Notifier
}

// Node.mu is held.
func (c *catalog) updateWatchersLocked(name string, r *roster.Record) {
	for w := range c.watchers {
		if c.updateWatcherLocked(w, name, r) {
			w.Notify()
		}
	}
}

// updateWatcherLocked applies the current record for name to w, and reports whether the providers changed or an
// overdue fetch finished. Node.mu is held.
func (c *catalog) updateWatcherLocked(w *providerWatcher, name string, r *roster.Record) bool {
	due := c.demandLocked(r, w.service)
	noLongerOverdue := isPast(w.due[name]) && !isPast(due)
	if due.IsZero() {
		delete(w.due, name)
	} else {
		w.due[name] = due
	}
	var offer Endpoint
	if r.Alive() && due.IsZero() {
		offer = r.Endpoint(w.service)
	} else if r.Alive() && r.Endpoint(w.service) == w.providers[name] {
		return noLongerOverdue // the node remains a provider during the fetch
	}
	switch offer {
	case w.providers[name]:
		return noLongerOverdue
	case Endpoint{}:
		delete(w.providers, name)
	default:
		w.providers[name] = offer
	}
	return true
}

func (c *catalog) watch(w *providerWatcher) (stop func()) {
	n := c.node
	n.mu.Lock()
	defer n.mu.Unlock()
	c.watchers[w] = struct{}{}
	w.providers = make(map[string]Endpoint)
	w.due = make(map[string]time.Time)
	for r := range n.table.Listed() {
		c.updateWatcherLocked(w, r.Name, r)
	}
	return func() {
		n.mu.Lock()
		defer n.mu.Unlock()
		delete(c.watchers, w)
	}
}
