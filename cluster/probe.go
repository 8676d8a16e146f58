package cluster

import (
	"context"
	"fmt"
	"maps"
	"net"
	"slices"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/internal/await"
)

// RoundTrip summarizes the latest UDP probes of a member.
type RoundTrip struct {
	Last    time.Duration // of the latest probe
	Median  time.Duration // of up to 15 probes
	Samples int           // probes in Median
	Time    time.Time     // when the latest probe was answered
}

// tripSamples are the round trips to one instance, the latest last.
type tripSamples struct {
	took []time.Duration
	time time.Time
}

// noteRoundTrip records an answered probe of the instance key.
func (t *timing) noteRoundTrip(key string, took time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()
	// memberlist reads its clock after sending, so a fast answer can seem to precede the probe.
	all := append(t.trips[key].took, max(took, time.Microsecond))
	t.trips[key] = tripSamples{slices.Delete(all, 0, max(0, len(all)-15)), time.Now()}
}

// noteLateAck records a probe whose ack came after memberlist had stopped waiting for it.
func (t *timing) noteLateAck(key string, took time.Duration) {
	t.node.adapter.lateAck.Store(new(time.Now()))
	t.noteRoundTrip(key, took)
}

// roundTrip summarizes the answered probes of the instance key, if there are any.
func (t *timing) roundTrip(key string) (RoundTrip, bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	s, ok := t.trips[key]
	if !ok {
		return RoundTrip{}, false
	}
	count := len(s.took)
	sorted := slices.Sorted(slices.Values(s.took))
	return RoundTrip{Last: s.took[count-1], Median: sorted[count/2], Samples: count, Time: s.time}, true
}

// forgetExpiredLocked drops the round trips to the instances that the table no longer has. Node.mu is held.
func (t *timing) forgetExpiredLocked() {
	t.mu.Lock()
	defer t.mu.Unlock()
	maps.DeleteFunc(t.trips, func(key string, _ tripSamples) bool { return t.node.table.Get(key) == nil })
}

// answerTime returns how long an instance may take to answer a packet. r may be nil.
func (t *timing) answerTime(r *roster.Record) time.Duration {
	n := t.node
	answer := n.settings.profile.answer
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

// RoundTrips returns the round trips to live members, by name. They come from the probes of failure
// detection and cost no traffic. A node probes about one member a second, so a new member may be missing.
func (n *Node) RoundTrips() map[string]RoundTrip {
	all := make(map[string]RoundTrip)
	for _, r := range n.live() {
		if trip, ok := n.timing.roundTrip(r.Key); ok {
			all[r.Name] = trip
		}
	}
	return all
}

// probePause is the pause between two packets of ProbeUDP.
const probePause = 50 * time.Millisecond

// ProbeUDP probes a live member until it answers, and adds the result to [Node.RoundTrips].
//
// Errors: [*LookupError], [ErrClosed], the cause of ctx.
func (n *Node) ProbeUDP(ctx context.Context, name string) error {
	begun := time.Now()
	for !n.stopping() {
		r, err := n.liveMember(name)
		if err != nil {
			return err
		}
		if r.Leaf || n.isLeaf() {
			return fmt.Errorf("cluster: probe %s: a leaf sends and gets no UDP packets", name)
		}
		if _, sent := n.transport.RoundTrip(r.Key); !sent.Before(begun) {
			return nil // an earlier round's ack has come late
		}
		result := make(chan error, 1)
		go func() { // memberlist takes no context; its probe timeout ends this
			took, err := n.ml.Ping(r.Key, net.UDPAddrFromAddrPort(r.Addr))
			if err == nil {
				n.timing.noteRoundTrip(r.Key, took)
			}
			result <- err
		}()
		select {
		case err := <-result:
			if err == nil {
				return nil
			}
		case <-ctx.Done():
		}
		if !await.Sleep(ctx, probePause) {
			return fmt.Errorf("cluster: probe %s at UDP %v: %w", name, n.dialer.PacketAddr(r), context.Cause(ctx))
		}
	}
	return n.closedError("probe " + name)
}

// ProbeTCP connects to a service of a member and hangs up, as a health check does. It takes the way of
// [Node.DialService]. The empty service is the gossip port, which can also be tried for a member that has failed.
//
// Errors: [*LookupError], network errors.
func (n *Node) ProbeTCP(ctx context.Context, name, service string) error {
	conn, err := n.dialer.dialForProbe(ctx, name, service)
	if err == nil {
		_ = conn.Close()
	}
	return err
}

func (d *dialer) dialForProbe(ctx context.Context, name, service string) (net.Conn, error) {
	n := d.node
	n.mu.RLock()
	r := n.findLocked(name)
	n.mu.RUnlock()
	if service != "" || r == nil {
		return n.DialService(ctx, name, service)
	}
	dial := d.Probe
	if r.Key == n.key {
		dial = d.dialGossip
	}
	conn, err := dial(ctx, r)
	if err != nil {
		return nil, fmt.Errorf("cluster: probe %s: %w", name, err)
	}
	return conn, nil
}
