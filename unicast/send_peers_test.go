package unicast_test

import (
	"context"
	"errors"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/unicast"
)

// Greetings of SP peers.
const (
	greetRep  = "\x00SP\x00\x00\x31\x00\x00"
	greetPull = "\x00SP\x00\x00\x51\x00\x00"
)

func TestSilentPeerCannotBlockCallPastItsContext(t *testing.T) {
	for name, greeting := range map[string]string{"no greeting": "", "no reply": greetRep} {
		runSimulated(t, name, func(t *testing.T) {
			w := newWorld()
			peer := newRawPeer(t, greeting, true)
			w.addAddress("mute", peer.url)
			m := w.listen(t, "node1", nil, unicast.Config{Timeout: 50 * time.Millisecond})
			var wg sync.WaitGroup
			check := func(err, cause error) {
				e, ok := errors.AsType[*unicast.Error](err)
				if !ok || !errors.Is(err, cause) || e.Outcome == unicast.HandlerFailed ||
					e.Outcome == unicast.Unknown && greeting == "" {
					t.Errorf("got %v, want cause %v and an outcome that matches the peer's state", err, cause)
				}
			}
			for range 20 {
				wg.Go(func() {
					ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
					defer cancel()
					check(m.Send(ctx, "mute", "", nil), context.DeadlineExceeded)
					// Config.Timeout applies if the context has no deadline.
					check(m.Send(context.Background(), "mute", "", nil), context.DeadlineExceeded)
					ctx, cancel = context.WithTimeout(t.Context(), waitLimit)
					time.AfterFunc(20*time.Millisecond, cancel)
					check(m.Send(ctx, "mute", "", nil), context.Canceled)
				})
			}
			finished := make(chan struct{})
			go func() { wg.Wait(); close(finished) }()
			testwait.Receive(t, "the calls return when their contexts expire", finished)
		})
	}
}

func TestCancelAfterWriteHasUnknownOutcome(t *testing.T) {
	w := newWorld()
	peer := newRawPeer(t, greetRep, true)
	w.addAddress("mute", peer.url)
	m := w.listen(t, "node1", nil, unicast.Config{})
	ctx, cancel := context.WithCancel(within(t))
	result := make(chan error, 1)
	go func() { result <- m.Send(ctx, "mute", "", make([]byte, 1000)) }()
	testwait.For(t, "the peer has received the message", func() bool { return peer.received.Load() > 1000 })
	cancel()
	wantFailure(t, testwait.Receive(t, "the call returns", result), unicast.Unknown, context.Canceled)
}

// addAddress adds a node to the world that is only an address, without a Messenger.
func (w *world) addAddress(name, url string) {
	w.node(name)
	w.change(name, func(p *nodeState) {
		p.services[unicast.ServiceRep] = url
		p.services[unicast.ServicePull] = url
	})
}

// A rawPeer accepts connections, writes its greeting, and then stays silent.
type rawPeer struct {
	url      string
	kill     context.CancelFunc // resets its connections
	accepted atomic.Int64       // connections
	received atomic.Int64       // bytes
}

func newRawPeer(t *testing.T, greeting string, reads bool) *rawPeer {
	l, err := listenTCP(t)
	if err != nil {
		t.Fatal(err)
	}
	killed, kill := context.WithCancel(context.Background())
	p := &rawPeer{url: "tcp://" + l.Addr().String(), kill: kill}
	var wg sync.WaitGroup
	wg.Go(func() {
		for {
			conn, err := l.Accept()
			if err != nil {
				return
			}
			p.accepted.Add(1)
			conn.Write([]byte(greeting))
			wg.Go(func() {
				if reads {
					io.Copy(p, conn)
				} else {
					<-killed.Done()
				}
				reset(conn)
			})
		}
	})
	t.Cleanup(func() { l.Close(); kill(); wg.Wait() })
	return p
}

func (p *rawPeer) Write(b []byte) (int, error) {
	p.received.Add(int64(len(b)))
	return len(b), nil
}

// fill pushes to node until the queue is full, and returns the number of accepted pushes.
func fill(t *testing.T, m *unicast.Messenger, node string, size int) (accepted uint64) {
	t.Helper()
	for end := time.Now().Add(waitLimit); time.Now().Before(end); {
		ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
		err := m.Push(ctx, node, "", make([]byte, size))
		cancel()
		if err == nil {
			accepted++
		} else if errors.Is(err, unicast.ErrBusy) && m.Stats().PushesQueued > 0 {
			wantFailure(t, err, unicast.NotDelivered, context.DeadlineExceeded)
			return accepted
		}
	}
	t.Fatalf("the queue to %s does not become full", node)
	return 0
}

// A proxy forwards TCP connections to a node, and can pause or reset them.
type proxy struct {
	addr     string
	accepted atomic.Int32
	killed   atomic.Int32
	target   atomic.Pointer[string]

	mu     sync.Mutex
	conns  []net.Conn
	paused chan struct{} // closed by resume; nil if not paused
}

// pause holds back all traffic until resume, like a partition.
func (p *proxy) pause() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.paused = make(chan struct{})
}

func (p *proxy) resume() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.paused != nil {
		close(p.paused)
		p.paused = nil
	}
}

// Write waits while the proxy is paused.
func (p *proxy) Write(b []byte) (int, error) {
	p.mu.Lock()
	paused := p.paused
	p.mu.Unlock()
	if paused != nil {
		<-paused
	}
	return len(b), nil
}

// setTarget makes new connections go to target.
func (p *proxy) setTarget(target string) { p.target.Store(&target) }

func newProxy(t *testing.T, target string) *proxy {
	l, err := listenTCP(t)
	if err != nil {
		t.Fatal(err)
	}
	p := &proxy{addr: l.Addr().String()}
	p.setTarget(target)
	var wg sync.WaitGroup
	wg.Go(func() {
		for {
			in, err := l.Accept()
			if err != nil {
				return
			}
			out, err := dialTCP(t, *p.target.Load())
			if err != nil {
				in.Close()
				continue
			}
			p.mu.Lock()
			p.conns = append(p.conns, in, out)
			p.mu.Unlock()
			p.accepted.Add(1)
			pipe := func(to, from net.Conn) {
				defer to.Close()
				io.Copy(io.MultiWriter(p, to), from)
			}
			wg.Go(func() { pipe(out, in) })
			wg.Go(func() { pipe(in, out) })
		}
	})
	t.Cleanup(func() { l.Close(); p.resume(); p.kill(); wg.Wait() })
	return p
}

// kill resets all connections.
func (p *proxy) kill() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, c := range p.conns {
		reset(c)
	}
	p.killed.Add(int32(len(p.conns) / 2))
	p.conns = nil
}

// If nothing at all arrives on a connection during a call, the next call uses a new connection.
func TestSilentConnectionIsNotUsedAgain(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w := newWorld()
		peer := newRawPeer(t, greetRep, true)
		w.addAddress("silent", peer.url)
		m := w.listen(t, "node1", nil, unicast.Config{})
		for i := range int64(3) {
			ctx, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
			err := m.Send(ctx, "silent", "", nil)
			cancel()
			wantFailure(t, err, unicast.Unknown, context.DeadlineExceeded)
			if n := peer.accepted.Load(); n != i+1 {
				t.Fatalf("call %d: got %d connections, want one per call", i, n)
			}
		}
		testwait.For(t, "the silent ones are closed", func() bool { return m.Stats().Connections == 0 })
	})
}

// A missed deadline alone does not retire a connection, and calls in flight on a retired connection are still
// answered.
func TestSlowCallDoesNotAffectOtherCalls(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w := newWorld()
		h := newBlock()
		w.listen(t, "node2", on(func(ctx context.Context, m unicast.Message) ([]byte, error) {
			if m.Topic == "quick" {
				return nil, nil
			}
			return h.Handle(ctx, m)
		}), unicast.Config{})
		m := w.listen(t, "node1", nil, unicast.Config{})
		patient := make(chan error, 1)
		go func() { patient <- m.Send(within(t), "node2", "", nil) }()
		testwait.Receive(t, "the patient one arrives", h.arrived)

		slow := make(chan error, 1)
		go func() {
			ctx, cancel := context.WithTimeout(t.Context(), time.Second) // long enough for the quick call to finish first
			defer cancel()
			slow <- m.Send(ctx, "node2", "", nil)
		}()
		testwait.Receive(t, "a slow one arrives", h.arrived)
		if err := m.Send(within(t), "node2", "quick", nil); err != nil {
			t.Fatal(err)
		}
		testwait.Receive(t, "the slow call returns", slow)
		if err := m.Send(within(t), "node2", "quick", nil); err != nil || m.Stats().Dials != 1 {
			t.Errorf("got %v and %d dials, want nil and 1 because the connection was responsive", err, m.Stats().Dials)
		}

		// From here on, nothing arrives until the first call is answered.
		ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
		defer cancel()
		if err := m.Send(ctx, "node2", "", nil); err == nil {
			t.Error("a call to the blocked handler succeeded")
		}
		close(h.release)
		if err := testwait.Receive(t, "reply", patient); err != nil {
			t.Error(err)
		}
	})
}

func TestPingBypassesInFlightLimit(t *testing.T) {
	w := newWorld()
	h := newBlock()
	w.listen(t, "node2", h, unicast.Config{InFlight: 2})
	m := w.listen(t, "node1", h, unicast.Config{InFlight: 2})
	for _, node := range []string{"node2", "node1"} {
		results := make(chan error, 2)
		for range cap(results) {
			go func() { results <- m.Send(within(t), node, "", nil) }()
			testwait.Receive(t, "request arrives", h.arrived)
		}
		if _, err := m.Ping(within(t), node); err != nil {
			t.Errorf("%s: %v", node, err)
		}
		for range cap(results) {
			h.release <- struct{}{}
			if err := testwait.Receive(t, "reply", results); err != nil {
				t.Error(err)
			}
		}
	}
}

// A missed short deadline is weak evidence against a connection, so a heartbeat decides whether to keep it.
func TestShortDeadlinesKeepTheConnection(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w := newWorld()
		w.listen(t, "slow", on(func(context.Context, unicast.Message) ([]byte, error) {
			time.Sleep(10 * time.Second)
			return nil, nil
		}), unicast.Config{})
		w.addAddress("silent", newRawPeer(t, greetRep, true).url)
		for node, keeps := range map[string]bool{"slow": true, "silent": false} {
			m := w.listen(t, "to-"+node, nil, unicast.Config{Timeout: 50 * time.Millisecond})
			for range 10 {
				wantFailure(t, m.Send(t.Context(), node, "", nil), unicast.Unknown, context.DeadlineExceeded)
			}
			if dials := m.Stats().Dials; (dials == 1) != keeps {
				t.Errorf("%s: got %d dials, want the connection kept: %v", node, dials, keeps)
			}
		}
	})
}
