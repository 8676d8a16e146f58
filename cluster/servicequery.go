package cluster

import (
	"context"
	"net"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/pace"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	servicesync "github.com/parley-mesh/parley/cluster/internal/sync"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/codec"
)

// This file connects package sync, which copies the services outside the metadata, with the node.

var streamAnswerRate = pace.Rate{Every: 150 * time.Millisecond, Burst: 1} // of answers over streams, per instance
var nameAnswerRate = pace.Rate{Every: 150 * time.Millisecond, Burst: 8}   // the same per name, whose instances may be on many hosts

// sendQuery requests the services of owner.
func (n *Node) sendQuery(ctx context.Context, owner *roster.Record, q codec.ServiceQuery) {
	n.count(&n.stats.Services.Asked)
	q.From, q.FromInstance = n.name, n.instance
	payload, err := q.Append(nil)
	if err == nil && n.identity != nil {
		payload, err = n.verifier.signRequest(wire.FrameQuery, payload)
	}
	switch {
	case err != nil:
	case !q.Stream && owner.Leaf: // it does not list observers
		err = n.sendPacket(owner, wire.Frame(wire.FrameGuestQuery, wire.Sized(n.record(n.key).Raw), payload))
	case !q.Stream:
		err = n.sendPacket(owner, wire.Frame(wire.FrameQuery, payload))
	case n.identity == nil:
		err = n.sendStream(ctx, owner, wire.Frame(wire.FrameQuery, payload))
	default: // the owner may not list this node
		err = n.sendStream(ctx, owner, wire.Frame(wire.FrameGuestQuery, wire.Sized(n.record(n.key).Raw), payload))
	}
	if err != nil {
		n.log.Debug("cannot send a service query; retrying", "peer", owner.Name, "err", err)
	}
}

// handleQuery answers a service query without blocking. The answer goes to the address in the sender's record, so a
// query in another node's name gains nothing. guest is the record that came with the query, if any.
func (n *Node) handleQuery(guest, payload []byte) {
	request := n.verifier.parseRequest(wire.FrameQuery, payload)
	q, err := codec.ParseServiceQuery(request.Body)
	if err != nil || guest != nil && !q.Stream && !n.isLeaf() { // a packet would go wherever the record says; a home knows better
		n.count(&n.stats.Malformed)
		return
	}
	key := roster.Key(q.From, q.FromInstance)
	from := n.record(key)
	if !from.Alive() && guest != nil {
		from = n.mergeRecord(guest)
	}
	switch {
	case !from.Alive() || from.Key != key || key == n.key || q.Owner != n.instance:
		n.count(&n.stats.Services.FromStrangers)
	case !n.verifier.acceptRequest(request, from):
		n.count(&n.stats.Services.Busy)
	case !q.Stream && n.sendAnswer(from, q, false):
	case !n.limiter.Allow("stream "+key, streamAnswerRate) || !n.limiter.Allow("streams "+from.Name, nameAnswerRate) || !n.startStreamAnswer(from, q):
		n.count(&n.stats.Services.Busy)
	}
}

// startStreamAnswer reports false if there is no memory for the answer. Hosts share it, so a slow reader delays only
// itself, under however many names it queries.
func (n *Node) startStreamAnswer(to *roster.Record, q codec.ServiceQuery) bool {
	const connection = 64 << 10 // bytes
	ctx, release := context.WithCancel(n.ctx)
	if !n.transport.Answers.Acquire(ctx, net.TCPAddrFromAddrPort(to.Addr), connection+n.record(n.key).Fetched.Bytes) {
		release()
		return false
	}
	return n.spawn(func() {
		defer release()
		n.sendAnswer(to, q, true)
	})
}

// sendAnswer answers q. It reports false, and sends nothing, if the answer needs a stream and may not use one.
func (n *Node) sendAnswer(to *roster.Record, q codec.ServiceQuery, stream bool) bool {
	n.mu.RLock()
	own := n.publisher.furtherServices()
	n.mu.RUnlock()
	answer, err := own.Answer(q)
	var seal []byte
	if err == nil && n.identity != nil {
		seal, err = n.publisher.newSeal(purposeServices, answer) // it covers the token, so it cannot be replayed
		seal = wire.Sized(seal)
	}
	frame := wire.Frame(wire.FrameAnswer, seal, answer)
	switch {
	case err != nil:
	case stream: // half of the peer's timeout is for the connection, half for the largest set
		half := 2 * n.timing.answerTime(to)
		ctx, cancel := context.WithTimeout(n.ctx, half+half*time.Duration(len(frame))/codec.MaxServiceSet)
		defer cancel()
		err = n.sendStream(ctx, to, frame)
	case len(frame) > n.gossip.limit()+wire.FrameHeader:
		return false
	default:
		err = n.sendPacket(to, frame)
	}
	if err != nil {
		n.count(&n.stats.Services.Unsent)
		n.log.Debug("services not sent; the peer will repeat its query", "err", err)
	} else {
		n.count(&n.stats.Services.Served)
		n.add(&n.stats.Services.ServedBytes, len(frame))
	}
	return true
}

// handleAnswer passes an answer to the fetcher, which then calls storeAnswer.
func (n *Node) handleAnswer(payload []byte) {
	var seal []byte
	if n.identity != nil {
		seal, payload = wire.CutSized(payload)
	}
	if token, ok := codec.ServiceAnswerToken(payload); !ok {
		n.count(&n.stats.Malformed)
	} else if !n.fetcher.Deliver(token, seal, payload) {
		n.count(&n.stats.Services.Unasked)
	}
}

// storeAnswer verifies, applies and counts the answer of owner, which is nil if none came.
func (n *Node) storeAnswer(owner *roster.Record, a *servicesync.Answer) error {
	if a == nil {
		return n.counted(&n.stats.Services.Lost, context.DeadlineExceeded)
	}
	err := n.verifier.verifySeal(owner.Name, a.Seal, purposeServices, a.Body)
	if err == nil {
		err = n.storeServices(owner, a)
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
func (n *Node) storeServices(owner *roster.Record, a *servicesync.Answer) error {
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
		n.noteIfDisallowed(r, s.Name, s.Endpoint)
	}
	next := *r
	next.Fetched = set
	n.store(&next)
	return nil
}

// noteIfDisallowed counts and logs a service whose host is not allowed.
func (n *Node) noteIfDisallowed(r *roster.Record, service, endpoint string) {
	if !r.Allows(endpoint) {
		n.count(&n.stats.Services.Elsewhere)
		n.quiet.Warn("ignored a service: its host is neither the member's address nor in Config.Endpoints", "peer", r.Name, "service", service, "endpoint", endpoint)
	}
}
