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

// skipsProbe reports whether packet is a probe whose result must be ignored because this node is overloaded. The caller
// then returns a local error, so that memberlist does not suspect the peer. One probe in eight still counts, so that
// crashes are detected even if all members are overloaded.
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

// probeTrips is the number of round trips for a probe over a stream: TCP, TLS, the probe itself, and one spare.
const probeTrips = 4

// openProbe opens a stream for a probe. The stream's timeout decides which nodes are suspected, because memberlist
// waits for the stream to fail, however long that takes. The peer answers without taking memberlist's locks. There are
// three cases:
//   - A refused connection fails immediately, because the process is gone.
//   - An unresponsive host gets timeout, or two known round trips if that is longer.
//   - An accepted connection gets an additional Config.ProbeGrace, because the process exists and may be short of
//     CPU. On a high-latency link, it gets probeTrips round trips instead of timeout.
func (t *Transport) openProbe(ctx context.Context, via DialFunc, addr, key string, timeout time.Duration) (*stream, error) {
	ctx, cancel := context.WithCancel(ctx)
	begun := time.Now()
	known, _ := t.RoundTrip(key)
	var connectTime atomic.Int64 // 0 until the connection is accepted
	go func() {                  // exits when the stream closes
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

// sleepAwake sleeps for d, but longer if this process stalls or is overloaded, so that a node does not blame a peer for
// its own delays. It sleeps in eight steps: a long stall uses up only one step, and overload lengthens every step.
func sleepAwake(ctx context.Context, d time.Duration) {
	const steps = 8
	for i := 0; i < steps && await.Sleep(ctx, d/steps); i++ {
		runtime.Gosched() // wait in the run queue, as the goroutine that reads the response must
	}
}

// probeConn ignores memberlist's deadline, which would expire even while this process is stalled.
type probeConn struct{ *stream }

func (probeConn) SetDeadline(time.Time) error { return nil }

// ErrOtherInstance means that the node at an address is not the instance that Ping asked for.
var ErrOtherInstance = errors.New("another node or instance has the address")

// Ping sends a memberlist probe over a stream, and returns nil if the instance with the given key acknowledges it. Any
// other instance closes the connection. With certificates, the peer must also authenticate as name.
func (t *Transport) Ping(ctx context.Context, via DialFunc, addr netip.AddrPort, name, key string, timeout time.Duration) error {
	err := t.PingForReason(ctx, via, addr, name, key, timeout)
	if errors.As(err, new(RejectedError)) {
		return ErrOtherInstance
	}
	return err
}

// RejectedError is an error message that a peer sent instead of an ack.
type RejectedError string

func (e RejectedError) Error() string { return string(e) }

// PingForReason is like Ping, but returns a RejectedError if the peer gives a reason for not acknowledging.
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
	answer := make([]byte, 2<<10) // a rejection is a single write of about half this size
	n, err := io.ReadAtLeast(s, answer, 1)
	switch {
	case err != nil, answer[0] == wire.KindAck:
		return err
	case answer[0] == wire.KindError:
		return RejectedError(wire.ErrorText(answer[:n]))
	}
	return ErrOtherInstance
}
