package mlnet

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"math/rand/v2"
	"net/netip"
	"runtime"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/await"
)

var errOverloaded = errors.New("this process is starved of CPU and could miss the response")

// skipsProbe reports whether packet is a probe whose result a late node ignores. memberlist suspects nobody after
// a local error. One probe in eight counts, so that a crash is found even while all members are late.
func (t *Transport) skipsProbe(packet []byte) bool {
	if t.Late.Load() {
		for m := range wire.Messages(packet) {
			if m[0] == wire.KindPing {
				return rand.IntN(8) > 0
			}
		}
	}
	return false
}

// probeTrips is the round trips of a probe over a stream: TCP, TLS, the probe, and one to spare.
const probeTrips = 4

// openProbe opens a stream for a probe. memberlist suspects a node only after this stream has failed, however
// long that takes, and the node answers on it without memberlist's locks. So its time limit decides who is suspected:
//   - A refused connection fails at once: the process is gone.
//   - A host that does not answer has timeout, or two round trips if the instance key is known to be far.
//   - An accepted connection has Config.ProbeGrace more: the process exists, and may be short of CPU.
//     On a far link it gets probeTrips round trips instead of timeout.
func (t *Transport) openProbe(ctx context.Context, via DialFunc, addr, key string, timeout time.Duration) (*stream, error) {
	ctx, cancel := context.WithCancel(ctx)
	begun := time.Now()
	known, _ := t.RoundTrip(key)
	var connectTime atomic.Int64 // 0: not accepted
	go func() {                  // ends with the stream
		defer cancel()
		defer context.AfterFunc(t.ctx, cancel)()
		timeout := max(timeout, t.ProbeTimeout, 2*known)
		sleepAwake(ctx, timeout)
		if took := time.Duration(connectTime.Load()); took > 0 {
			sleepAwake(ctx, t.ProbeGrace()+max(probeTrips*max(took, known)-timeout, 0))
		}
	}()
	raw, err := t.dial(ctx, via, addr)
	conn := raw
	if err == nil {
		connectTime.Store(int64(max(time.Since(begun), 1)))
		conn, err = t.Client(ctx, raw)
	}
	if err != nil {
		cancel()
		return nil, err
	}
	s := t.newStream(ctx, conn, raw)
	context.AfterFunc(s.ctx, cancel)
	return s, nil
}

// sleepAwake sleeps for d of the time in which this process runs. It takes short steps: a stall uses up only one,
// and in an overloaded process each is late. So a node does not blame a peer for its own delays.
func sleepAwake(ctx context.Context, d time.Duration) {
	const steps = 8
	for i := 0; i < steps && await.Sleep(ctx, d/steps); i++ {
		runtime.Gosched() // a timer skips the run queue, in which the reader of the answer waits
	}
}

// probeConn ignores memberlist's deadline, which passes also while this process is stalled.
type probeConn struct{ *stream }

func (probeConn) SetDeadline(time.Time) error { return nil }

// ErrOtherInstance means that the node at an address does not answer for the instance that Ping named.
var ErrOtherInstance = errors.New("another node or instance has the address")

// Ping sends memberlist's own probe over a stream, and returns nil if the instance key acknowledges it. memberlist
// hangs up on a probe for another instance. With certificates, the peer must also prove the name.
func (t *Transport) Ping(ctx context.Context, via DialFunc, addr netip.AddrPort, name, key string, timeout time.Duration) error {
	err := t.PingForReason(ctx, via, addr, name, key, timeout)
	if errors.As(err, new(RejectedError)) {
		return ErrOtherInstance
	}
	return err
}

// RejectedError is the text with which a peer has answered in place of an ack.
type RejectedError string

func (e RejectedError) Error() string { return string(e) }

// PingForReason is Ping, with a RejectedError if the peer says why it does not acknowledge.
func (t *Transport) PingForReason(ctx context.Context, via DialFunc, addr netip.AddrPort, name, key string, timeout time.Duration) error {
	s, err := t.openProbe(ctx, via, addr.String(), key, timeout)
	if err != nil {
		return err
	}
	defer s.Close()
	if t.Identity != nil {
		state := s.Conn.(*tls.Conn).ConnectionState()
		if peer, err := t.Identity.Peer(&state); err != nil || peer.Name != name {
			return ErrOtherInstance
		}
	}
	if _, err := s.Write(wire.Labeled(t.Label, wire.Message(wire.KindPing, "Node", key))); err != nil {
		return err
	}
	answer := make([]byte, 2<<10) // a rejection is one write of half that
	n, err := io.ReadAtLeast(s, answer, 1)
	switch {
	case err != nil, answer[0] == wire.KindAck:
		return err
	case answer[0] == wire.KindError:
		return RejectedError(wire.ErrorText(answer[:n]))
	}
	return ErrOtherInstance
}
