package unicast

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/net/sockerr"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/unicast/internal/flow"
	"github.com/parley-mesh/parley/unicast/internal/peer"
)

// watch ends the streams whose peers are gone, silent or no longer allowed. It runs while there are streams.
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

// check ends a Stream whose peer has restarted or is silent, and asks a quiet peer whether it is there.
func (s *Stream) check() {
	restarted := s.peerRestarted()
	timeout := s.set.m.cfg.StreamTimeout
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.pumping || s.ctx.Err() != nil {
		return // an opening has its own limits
	}
	s.returnMemoryLocked()
	switch quiet := time.Since(s.lastHeard); {
	case restarted:
		s.loseLocked()
	case quiet > timeout && !s.isTransferringLocked(timeout):
		s.endLocked(fmt.Errorf("%w for %v", ErrStreamTimeout, timeout))
	case s.isClaimOverdueLocked(timeout):
		s.abortLocked(errSlowMessage, codec.StreamResetProgram, errSlowMessage.Error())
	case quiet > timeout/3 && !s.awaitsAck, s.shouldShrinkLocked():
		// A frame without data gets a sign of life from a quiet peer, or returns the credit of a flow that has ebbed.
		s.checkDue = true
		s.advanceLocked()
	}
}

// isTransferringLocked reports whether the Stream's frames are on a connection that has moved bytes within the given time.
// A thin link can need longer than StreamTimeout for the queue before them. The caller holds mu.
//
// Only a connection that has stood since the peer was last heard counts. The kernel of a stopped process
// accepts the bytes of each new one.
func (s *Stream) isTransferringLocked(within time.Duration) bool {
	if !s.awaitsAck || s.carrierFailed || s.poll.inUse() {
		return false
	}
	return time.Since(s.set.m.LastProgressOf(s.node, protocol.TopicStream)) < within
}

// peerRestarted reports whether the Directory lists a later instance than the one at the other end.
func (s *Stream) peerRestarted() bool {
	if s.node == s.set.m.name {
		return false
	}
	listed, _ := s.set.m.listedInstance(s.node)
	if listed == s.instance {
		// Gossip has caught up, so any other instance is from now on a later one.
		s.predecessor.Store(0)
		return false
	}
	return listed != 0 && listed != s.predecessor.Load()
}

// loseLocked ends a Stream whose peer's instance is gone. The node's next instance gets its place at once,
// although its handler may still run. The caller holds mu.
func (s *Stream) loseLocked() {
	if s.ctx.Err() == nil {
		s.set.leavePeer(s)
		s.endLocked(ErrStreamLost)
	}
}

// loseAll ends the open streams with node that match.
func (x *streams) loseAll(node string, match func(*Stream) bool) {
	for _, s := range x.all() {
		if s.node != node || !match(s) {
			continue
		}
		s.mu.Lock()
		// A stream that is still opening finds out by itself.
		if s.pumping {
			s.loseLocked()
		}
		s.mu.Unlock()
	}
}

// evictStaleStreams ends the streams with earlier instances of node, if they keep the given one from opening another.
// Gossip may not have announced it yet. Its name must then be authenticated, or anybody could end streams.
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

// followPeers notes where the peers are, and probes those that have failed or left.
//
// Gossip alone does not tell a dead process from a cut cable, which a stream outlasts for StreamTimeout.
// But a host that refuses connections at the instance's endpoint can be reached, and the instance is not there.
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

// isGone reports whether an error of Lookup says that the node has failed or left.
func isGone(err error) bool {
	var gone wiring.DepartedNode
	if errors.As(err, &gone) {
		if _, ok := gone.GoneSince(); ok {
			return true
		}
	}
	return peer.NodeFailed(err)
}

// probe ends the streams with the instance at ep if its host refuses a connection.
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

// isClaimOverdueLocked reports whether a large message arrives too slowly while others wait for its memory.
// The message gets the stream timeout for each full frame.
func (s *Stream) isClaimOverdueLocked(timeout time.Duration) bool {
	allowed := timeout * time.Duration(1+len(s.in.Part)/flow.MaxFrame)
	return s.claim.IsGranted() && time.Since(s.claim.GrantedAt) > allowed && s.set.messageMemory.Waiting() > 0
}
