package cluster

import (
	"context"
	"net"
	"slices"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/pace"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/servicesync"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/await"
)

// catalog holds the services that do not fit into gossip metadata. It uses package servicesync to fetch them from peers
// and to answer their queries, decides when a fetch is needed, and notifies the watchers of a service's providers.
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

// updateFetchLocked starts or ends the fetch from a name that now stands for r, which may be nil. Node.mu is held.
func (c *catalog) updateFetchLocked(name string, r *roster.Record) {
	n := c.node
	c.fetcher.Update(n.ctx, name, r, n.table.Live, !n.settings.FetchOnDemand)
}

var streamAnswerRate = pace.Rate{Every: 150 * time.Millisecond, Burst: 1} // of answers over streams, per instance
var nameAnswerRate = pace.Rate{Every: 150 * time.Millisecond, Burst: 8}   // the same per name, whose instances may be on many hosts

// sendQuery requests the services of owner.
func (c *catalog) sendQuery(ctx context.Context, owner *roster.Record, q codec.ServiceQuery) {
	n := c.node
	n.count(&n.stats.Services.Asked)
	q.From, q.FromInstance = n.name, n.instance
	payload, err := q.Append(nil)
	if err == nil && n.identity != nil {
		payload, err = n.verifier.signRequest(wire.MsgQuery, payload)
	}
	switch {
	case err != nil:
		// The query could not be encoded or signed, which is logged below.
	case !q.Stream && owner.Leaf: // it does not list observers
		err = n.sendPacket(owner, wire.UserMsg(wire.MsgQueryWithRecord, wire.Sized(n.record(n.key).Raw), payload))
	case !q.Stream:
		err = n.sendPacket(owner, wire.UserMsg(wire.MsgQuery, payload))
	case n.identity == nil:
		err = n.sendStream(ctx, owner, wire.UserMsg(wire.MsgQuery, payload))
	default: // the owner may not list this node
		err = n.sendStream(ctx, owner, wire.UserMsg(wire.MsgQueryWithRecord, wire.Sized(n.record(n.key).Raw), payload))
	}
	if err != nil {
		n.log.Debug("cannot send a service query; retrying", "peer", owner.Name, "err", err)
	}
}

// handleQuery answers a service query without blocking. The answer goes to the address in the sender's record, so a
// query in another node's name gains nothing. record is the one that came with the query, if any.
func (c *catalog) handleQuery(record, payload []byte) {
	n := c.node
	request := n.verifier.parseRequest(wire.MsgQuery, payload)
	q, err := codec.ParseServiceQuery(request.Body)
	if err != nil || record != nil && !q.Stream && !n.isLeaf() { // a packet would go wherever the record says; a home knows better
		n.count(&n.stats.Malformed)
		return
	}
	key := roster.Key(q.From, q.FromInstance)
	from := n.record(key)
	if !from.Alive() && record != nil {
		// The asker is not listed here, and has brought its signed record instead.
		from = n.mergeRecord(record)
	}
	switch {
	case !from.Alive() || from.Key != key || key == n.key || q.Owner != n.instance:
		// The asker is no live peer, or means an earlier instance at this address.
		n.count(&n.stats.Services.FromStrangers)
	case !n.verifier.acceptRequest(request, from):
		n.count(&n.stats.Services.Busy)
	case !c.answer(from, q):
		n.count(&n.stats.Services.Busy)
	}
}

// answer answers q in a packet if it can, else over a stream. It reports false if a limit forbids that stream.
func (c *catalog) answer(to *roster.Record, q codec.ServiceQuery) bool {
	if !q.Stream && c.sendAnswer(to, q, false) {
		return true
	}
	limiter := &c.node.limiter
	if !limiter.Allow("stream "+to.Key, streamAnswerRate) || !limiter.Allow("streams "+to.Name, nameAnswerRate) {
		return false
	}
	return c.startStreamAnswer(to, q)
}

// startStreamAnswer reports false if there is no memory for the answer. Hosts share it, so a slow reader delays only
// itself, under however many names it queries.
func (c *catalog) startStreamAnswer(to *roster.Record, q codec.ServiceQuery) bool {
	n := c.node
	const connection = 64 << 10 // bytes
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

// answerTime returns how long an instance may take to answer a packet. r may be nil.
func (c *catalog) answerTime(r *roster.Record) time.Duration {
	n := c.node
	answer := n.settings.profile.queryTimeout
	var roundTrip time.Duration
	if n.isLeaf() {
		roundTrip = n.homes.roundTrip()
	} else if r != nil && r.Key != n.key {
		roundTrip, _ = n.transport.RoundTrip(r.Key)
	}
	if r != nil && r.Leaf { // only its homes know how far it is
		return 2*answer + 2*roundTrip
	}
	return max(answer, 2*roundTrip)
}

// sendAnswer answers q. It reports false, and sends nothing, if the answer needs a stream and may not use one.
func (c *catalog) sendAnswer(to *roster.Record, q codec.ServiceQuery, stream bool) bool {
	n := c.node
	n.mu.RLock()
	own := n.publisher.furtherServicesLocked()
	n.mu.RUnlock()
	answer, err := own.Answer(q)
	var seal []byte
	if err == nil && n.identity != nil {
		seal, err = n.publisher.newSeal(purposeServices, answer) // it covers the token, so it cannot be replayed
		seal = wire.Sized(seal)
	}
	msg := wire.UserMsg(wire.MsgAnswer, seal, answer)
	switch {
	case err != nil:
		// The answer could not be encoded or signed, which is counted below.
	case stream: // half of the peer's timeout is for the connection, half for the largest set
		half := 2 * c.answerTime(to)
		ctx, cancel := context.WithTimeout(n.ctx, half+half*time.Duration(len(msg))/codec.MaxServiceSet)
		defer cancel()
		err = n.sendStream(ctx, to, msg)
	case len(msg) > n.gossip.limit()+wire.MsgHeader:
		// Too large for a packet.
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

// handleAnswer passes an answer to the fetcher, which then calls storeAnswer.
func (c *catalog) handleAnswer(payload []byte) {
	n := c.node
	var seal []byte
	if n.identity != nil {
		seal, payload = wire.CutSized(payload)
	}
	if token, ok := codec.ServiceAnswerToken(payload); !ok {
		n.count(&n.stats.Malformed)
	} else if !c.fetcher.Deliver(token, seal, payload) {
		n.count(&n.stats.Services.Unasked)
	}
}

// storeAnswer verifies, applies and counts the answer of owner, which is nil if none came.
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

// storeServices puts the set of an authentic answer into the owner's record.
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
		return nil // no longer needed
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

// noteIfDisallowed counts and logs a service whose host is not allowed.
func (c *catalog) noteIfDisallowed(r *roster.Record, service, endpoint string) {
	n := c.node
	if !r.Allows(endpoint) {
		n.count(&n.stats.Services.Elsewhere)
		n.quiet.Warn("ignored a service whose host is not the member's address and is not allowed by Config.Endpoints or EndpointDomains", "peer", r.Name, "service", service, "endpoint", endpoint)
	}
}

// The code below implements Config.FetchOnDemand. No interest is registered: a read that depends on an outdated copy starts
// the fetch, and followers read again after each change. So interest ends with its reader.

// isPast reports whether there is a fetch, and it should have been answered by now.
func isPast(due time.Time) bool { return !due.IsZero() && !time.Now().Before(due) }

// demandAll is demandLocked for a target of FetchServices. It returns the error of the fetch that is due last.
func (c *catalog) demandAll(target, service string) (last time.Time, missing error) {
	n := c.node
	if codec.IsGroup(target) {
		service = groupService(target)
		target = ""
		if service == "" {
			return last, nil // tags are in the metadata
		}
	}
	if !n.settings.FetchOnDemand {
		return last, nil
	}
	n.mu.RLock()
	defer n.mu.RUnlock()
	records := n.table.Listed()
	if target != "" {
		records = slices.Values([]*roster.Record{n.table.Current(target)})
	}
	for r := range records {
		if due := c.demandLocked(r, service); due.After(last) {
			missing, last = notFetchedError(r), due
		}
	}
	return last, missing
}

// demandLocked fetches the services of r if that is needed to know service, or all services if it is empty. It returns
// when the fetch is due, or zero if none is needed. r is the current record of its name, and Node.mu is held.
func (c *catalog) demandLocked(r *roster.Record, service string) (due time.Time) {
	if r.Alive() && c.unfetched(r, service) {
		return c.fetcher.Update(c.node.ctx, r.Name, r, c.node.table.Live, true)
	}
	return due
}

// unfetched reports whether a lookup of service in r needs a fetch. Without FetchOnDemand the previous copy answers.
func (c *catalog) unfetched(r *roster.Record, service string) bool {
	return c.node.settings.FetchOnDemand && r.Behind() && (service == "" || r.Services[service] == "" && r.Filter.MayHave(service))
}

// followsLocked reports whether a watcher lists r as a provider of service.
// Lookup then uses the previous copy during a fetch. Node.mu is held.
func (c *catalog) followsLocked(r *roster.Record, service string) bool {
	for w := range c.watchers {
		if w.service == service && w.providers[r.Name] == r.Endpoint(service) {
			return r.Offer(service) != ""
		}
	}
	return false
}

func notFetchedError(r *roster.Record) error {
	return &LookupError{Node: r.Name, Instance: r.Instance, Err: ErrNotFetched}
}

// providerWatcher follows the providers of one service.
type providerWatcher struct {
	service   string
	providers map[string]Endpoint  // guarded by Node.mu
	due       map[string]time.Time // of the fetches that it waits for; guarded by Node.mu
	await.Notifier
}

// updateWatchersLocked wakes the watchers for which it matters that name now stands for r. Node.mu is held.
func (c *catalog) updateWatchersLocked(name string, r *roster.Record) {
	for w := range c.watchers {
		if c.updateWatcherLocked(w, name, r) {
			w.Notify()
		}
	}
}

// updateWatcherLocked gives w the current record of name, and reports whether the providers have changed or an overdue
// fetch has ended. Node.mu is held.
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
		return noLongerOverdue // it stays a provider during the fetch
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

// watch makes w ring when the providers change, until stop is called.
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
