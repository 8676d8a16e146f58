package unicast

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/net/sockerr"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/unicast/internal/flow"
	"github.com/parley-mesh/parley/unicast/internal/peer"
)

// watch periodically ends the streams whose peers are gone, unresponsive or no longer authorized. It runs while any
// stream exists.
func (x *streams) watch() {
	m := x.m
	ticker := time.NewTicker(max(min(m.cfg.StreamTimeout/12, time.Second), time.Millisecond))
	defer ticker.Stop()
	changed, policy := m.pool.Changed(), m.policyChanged()
	for {
		select {
		case <-ticker.C:
		case <-changed:
			changed = m.pool.Changed()
		case <-policy:
			policy = m.policyChanged()
		case <-m.ctx.Done():
			return
		}
		if x.stopWatchingIfEmpty() {
			return
		}
		x.followPeers()
		for _, s := range x.all() {
			s.checkPolicy()
			s.check()
		}
	}
}

func (x *streams) stopWatchingIfEmpty() bool {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.watching = len(x.live) > 0
	return !x.watching
}

func (s *Stream) check() {
	restarted := s.peerRestarted()
	timeout := s.set.m.cfg.StreamTimeout
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.sendLoopStarted || s.ctx.Err() != nil {
		return // the stream has ended, or is still opening, which has a separate timeout
	}
	s.returnMemoryLocked()
	switch quiet := time.Since(s.lastHeard); {
	case restarted:
		s.loseLocked()
	case quiet > timeout && !s.isTransferringLocked(timeout):
		s.endLocked(fmt.Errorf("%w for %v", ErrStreamTimeout, timeout))
	case s.isClaimOverdueLocked(timeout):
		s.abortLocked(errSlowMessage, wirefmt.StreamResetProgram, errSlowMessage.Error())
	case quiet > timeout/3 && !s.awaitsAck, s.shouldShrinkLocked():
		// Send a frame without data, either as a liveness check or to return unused credit after the flow has slowed.
		s.checkDue = true
		s.advanceLocked()
	}
}

// isTransferringLocked reports whether the Stream has frames on a connection that has transferred data within the given
// time. That prevents a timeout on a slow link, where the data queued ahead of those frames can take longer than
// StreamTimeout.
//
// A connection counts only if it has stayed open since the peer last responded, because the kernel also accepts data
// on new connections to a frozen process.
func (s *Stream) isTransferringLocked(within time.Duration) bool {
	if !s.awaitsAck || s.carrierFailed || s.poll.inUse() {
		return false
	}
	return time.Since(s.set.m.lastProgressOf(s.node, protocol.TopicStream)) < within
}

func (s *Stream) peerRestarted() bool {
	if s.node == s.set.m.name {
		return false
	}
	listed, _ := s.set.m.listedInstance(s.node)
	if listed == s.instance {
		// Gossip has caught up, so any other instance listed from now on is a newer one.
		s.predecessor.Store(0)
		return false
	}
	return listed != 0 && listed != s.predecessor.Load()
}

// loseLocked ends a Stream whose peer instance is gone. The Stream immediately stops counting toward the peer's
// limit, even if its handler is still running, so that the new instance can open streams. The caller holds mu.
func (s *Stream) loseLocked() {
	if s.ctx.Err() == nil {
		s.set.leavePeer(s)
		s.endLocked(ErrStreamLost)
	}
}

func (x *streams) loseAll(node string, match func(*Stream) bool) {
	for _, s := range x.all() {
		if s.node != node || !match(s) {
			continue
		}
		s.mu.Lock()
		// A stream that is still opening detects the failure itself.
		if s.sendLoopStarted {
			s.loseLocked()
		}
		s.mu.Unlock()
	}
}

// evictStaleStreams makes space for a restarted node to open streams. If the node is at its limit, it ends the streams
// with the node's other instances. The given instance must be listed in the member list or authenticated, or else anyone
// could end another node's streams.
func (x *streams) evictStaleStreams(node string, instance uint64, authenticated bool) {
	x.mu.Lock()
	p := x.peers[node]
	full := p != nil && p.streams >= x.maxPerPeer()
	x.mu.Unlock()
	if !full {
		return
	}
	if listed, _ := x.m.listedInstance(node); authenticated || listed == instance {
		x.loseAll(node, func(s *Stream) bool { return s.instance != instance })
	}
}

// followPeers updates the endpoint of each peer, and probes the peers that have failed or left.
//
// Gossip cannot distinguish a dead process from a partition, which a stream should survive for StreamTimeout. If the
// host refuses connections at the instance's endpoint, however, the host is reachable and the instance is gone.
func (x *streams) followPeers() {
	for node, p := range x.allPeers() {
		ep, err := x.m.dir.Lookup(node, ServiceRep)
		x.mu.Lock()
		if err == nil {
			p.endpoint = ep
		}
		last := p.endpoint
		if isGone(err) && last.URL != "" && !p.probing {
			p.probing = x.m.tasks.Start(func() { x.probe(node, p, last) })
		}
		x.mu.Unlock()
	}
}

func isGone(err error) bool {
	lookup, ok := errors.AsType[*cluster.LookupError](err)
	return ok && !lookup.Since.IsZero() || peer.NodeFailed(err)
}

func (x *streams) probe(node string, p *streamPeer, ep codec.Endpoint) {
	m := x.m
	ctx, cancel := context.WithTimeout(m.ctx, m.pool.TimeFor(node, 2, m.cfg.Heartbeat))
	defer cancel()
	if sockerr.Refused(m.pool.ProbeDirectly(ctx, node, ep)) {
		x.loseAll(node, func(s *Stream) bool { return s.instance == ep.Instance && !s.poll.inUse() })
	}
	x.mu.Lock()
	defer x.mu.Unlock()
	p.probing = false
}

// isClaimOverdueLocked reports whether a large message is arriving too slowly while other streams wait for its
// memory. The message is allowed one timeout, plus another for each full frame received.
func (s *Stream) isClaimOverdueLocked(timeout time.Duration) bool {
	allowed := timeout * time.Duration(1+len(s.in.Part)/flow.MaxFrame)
	return s.claim.IsGranted() && time.Since(s.claim.GrantedAt) > allowed && s.set.messageMemory.Waiting() > 0
}
