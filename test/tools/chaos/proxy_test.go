//go:build integration

package chaos_test

import (
	"bytes"
	"errors"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"slices"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/testutil/freeport"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/test/tools/chaos"
)

// startTarget starts a TCP server, and returns its address and a channel of the connections that it accepts.
func startTarget(t *testing.T) (addr string, accepted <-chan *net.TCPConn) {
	t.Helper()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	ch := make(chan *net.TCPConn)
	stop := make(chan struct{})
	var wg sync.WaitGroup
	wg.Go(func() {
		for {
			c, err := ln.Accept()
			if err != nil {
				return
			}
			select {
			case ch <- c.(*net.TCPConn):
			case <-stop:
				_ = c.Close()
			}
		}
	})
	t.Cleanup(func() {
		close(stop)
		_ = ln.Close()
		wg.Wait()
	})
	return ln.Addr().String(), ch
}

// dialThroughProxy opens a connection through a new proxy. It returns the proxy, the dialing (near) and accepting (far)
// ends, and a channel that receives the proxy's Record when the connection closes.
func dialThroughProxy(t *testing.T, cfg chaos.Config) (p *chaos.Proxy, near, far *net.TCPConn, ended <-chan chaos.Record) {
	t.Helper()
	addr, accepted := startTarget(t)
	records := make(chan chaos.Record, 1)
	cfg.Target = addr
	cfg.Ended = func(r chaos.Record) { records <- r }
	p = listen(t, cfg)
	c, err := net.Dial("tcp", p.Addr())
	if isReset(err) && cfg.Plan.Reset > 0 {
		t.Skip("the planned reset occurred before Dial returned")
	}
	if err != nil {
		t.Fatal(err)
	}
	near, far = c.(*net.TCPConn), testwait.Receive(t, "the connection arrives", accepted)
	for _, c := range []*net.TCPConn{near, far} {
		_ = c.SetDeadline(time.Now().Add(ioTimeout))
		t.Cleanup(func() { _ = c.Close() })
	}
	return p, near, far, records
}

func randomBytes(n int) []byte {
	b := make([]byte, n)
	r := rand.NewChaCha8([32]byte{byte(n)})
	_, _ = r.Read(b)
	return b
}

// Despite delays, stalls and split writes, the proxy delivers every byte in both directions, followed by EOF.
func TestProxyDeliversAllBytes(t *testing.T) {
	t.Parallel()
	for name, plan := range map[string]chaos.Plan{"plain": {}, "slow": {
		Split: 1, Delay: 0.3, Stall: 0.3, MaxDelay: time.Millisecond, MaxStall: time.Millisecond,
	}} {
		t.Run(name, func(t *testing.T) {
			p, near, far, ended := dialThroughProxy(t, chaos.Config{Seed: chaos.Seed(t), Plan: plan, Buffer: 128 << 10})
			up, down := randomBytes(1<<20), randomBytes(700_000)
			var wg sync.WaitGroup
			write := func(c *net.TCPConn, b []byte) {
				if _, err := c.Write(b); err != nil {
					t.Error(err)
				}
				_ = c.CloseWrite()
			}
			expect := func(c *net.TCPConn, want []byte) {
				if got, err := io.ReadAll(c); err != nil || !bytes.Equal(got, want) {
					t.Errorf("read %d bytes, want exactly the %d that were sent; error: %v", len(got), len(want), err)
				}
			}
			wg.Go(func() { write(near, up) })
			wg.Go(func() { write(far, down) })
			wg.Go(func() { expect(far, up) })
			wg.Go(func() { expect(near, down) })
			wg.Wait()
			want := chaos.Record{Number: 1, Up: chaos.Flow{Read: 1 << 20, Written: 1 << 20}, Down: chaos.Flow{Read: 700_000, Written: 700_000}}
			if got := testwait.Receive(t, "the connection closes", ended); got != want {
				t.Errorf("got record %+v, want %+v", got, want)
			}
			c := p.Counts()
			if name == "slow" && (c.Splits == 0 || c.Delays == 0 || c.Stalls == 0) {
				t.Errorf("got counts %v, want splits, delays and stalls", c)
			}
			if c.Connections != 1 || c.Up != 1<<20 || c.Down != 700_000 || c.Broken() != 0 || c.Swallowed != 0 {
				t.Errorf("got counts %v, want one unbroken connection with all bytes forwarded", c)
			}
		})
	}
}

func isReset(err error) bool {
	// 10054 is WSAECONNRESET on Windows.
	return errors.Is(err, syscall.ECONNRESET) || errors.Is(err, syscall.EPIPE) || errors.Is(err, syscall.Errno(10054))
}

// Each kind of fault is injected at random byte offsets. Both endpoints must receive a prefix of what was sent and then
// see the connection close, and the proxy must count the fault.
func TestProxyFaults(t *testing.T) {
	t.Parallel()
	const size = 1 << 20
	seed := chaos.Seed(t)
	tests := []struct {
		fault chaos.Fault
		plan  chaos.Plan
		count func(chaos.Counts) int64
	}{
		{chaos.Cut, chaos.Plan{Cut: 1}, func(c chaos.Counts) int64 { return c.Cuts }},
		{chaos.Reset, chaos.Plan{Reset: 1}, func(c chaos.Counts) int64 { return c.Resets }},
		{chaos.HalfClose, chaos.Plan{HalfClose: 1}, func(c chaos.Counts) int64 { return c.HalfCloses }},
		{chaos.BlackHole, chaos.Plan{BlackHole: 1}, func(c chaos.Counts) int64 { return c.BlackHoles }},
	}
	for _, tt := range tests {
		t.Run(tt.fault.String(), func(t *testing.T) {
			offsets := make(map[[2]int64]bool)
			for i := range uint64(12) {
				plan := tt.plan
				plan.MaxBytes, plan.MaxLife, plan.MaxHole = size/2, time.Hour, 10*time.Millisecond
				p, near, far, ended := dialThroughProxy(t, chaos.Config{Seed: seed + i, Plan: plan})
				sent := randomBytes(size)
				var wg sync.WaitGroup
				for _, c := range []*net.TCPConn{near, far} {
					wg.Go(func() {
						wrote := make(chan error)
						go func() {
							_, err := c.Write(sent)
							wrote <- errors.Join(err, c.CloseWrite())
						}()
						got, err := io.ReadAll(c)
						if !bytes.HasPrefix(sent, got) {
							t.Errorf("the %d bytes received are not a prefix of what was sent", len(got))
						}
						// The exact error depends on what data was in flight, so only a timeout counts as a failure.
						if err = errors.Join(err, <-wrote); errors.Is(err, os.ErrDeadlineExceeded) {
							t.Errorf("the connection did not close: %v", err)
						}
					})
				}
				wg.Wait()
				r := testwait.Receive(t, "the connection closes", ended)
				if r.Ended != tt.fault || tt.count(p.Counts()) != 1 || p.Counts().Broken() != 1 {
					t.Errorf("got record %+v and counts %v, want one %v", r, p.Counts(), tt.fault)
				}
				if r.Up.Written == size && r.Down.Written == size {
					t.Errorf("all bytes were forwarded despite the fault: %+v", r)
				}
				offsets[[2]int64{r.Up.Written, r.Down.Written}] = true
			}
			if len(offsets) < 9 {
				t.Errorf("12 faults occurred at only %d distinct offsets, want at least 9", len(offsets))
			}
		})
	}
}

// A timer injects the fault on an idle connection, which never reaches its byte limit.
func TestProxyFaultOnIdleConnection(t *testing.T) {
	t.Parallel()
	for fault, plan := range map[chaos.Fault]chaos.Plan{chaos.Cut: {Cut: 1}, chaos.BlackHole: {BlackHole: 1}, chaos.Reset: {Reset: 1}} {
		plan.MaxBytes, plan.MaxLife, plan.MaxHole = 1<<40, time.Second, 20*time.Millisecond
		_, near, far, ended := dialThroughProxy(t, chaos.Config{Seed: chaos.Seed(t), Plan: plan})
		for _, c := range []*net.TCPConn{near, far} {
			if _, err := c.Read(make([]byte, 1)); isReset(err) != (fault == chaos.Reset) || err == nil || errors.Is(err, os.ErrDeadlineExceeded) {
				t.Errorf("%v: Read returned the unexpected error %v", fault, err)
			}
		}
		if r := testwait.Receive(t, "the connection closes", ended); r.Ended != fault {
			t.Errorf("got record %+v, want %v", r, fault)
		}
	}
}

// With the same seed, the nth connection gets the same fault.
func TestProxySeed(t *testing.T) {
	t.Parallel()
	const size = 1 << 20
	written := func(seed uint64) (all []int64) {
		addr, accepted := startTarget(t)
		records := make(chan chaos.Record, 1)
		p := listen(t, chaos.Config{Target: addr, Seed: seed, Ended: func(r chaos.Record) { records <- r },
			Plan: chaos.Plan{Cut: 1, MaxBytes: size, MaxLife: time.Hour}})
		for range 5 {
			near, err := net.Dial("tcp", p.Addr())
			if err != nil {
				t.Fatal(err)
			}
			far := testwait.Receive(t, "the connection arrives", accepted)
			var wg sync.WaitGroup
			wg.Go(func() { _, _ = near.Write(randomBytes(2 * size)) })
			wg.Go(func() { _, _ = far.Write(randomBytes(2 * size)) })
			wg.Go(func() { _, _ = io.Copy(io.Discard, near) })
			wg.Go(func() { _, _ = io.Copy(io.Discard, far) })
			r := testwait.Receive(t, "the connection closes", records)
			wg.Wait()
			_, _ = near.Close(), far.Close()
			all = append(all, r.Up.Written, r.Down.Written)
		}
		return all
	}
	// The seed determines the offset of the cut in only one direction. Progress in the other direction depends on
	// scheduling.
	a, b := written(7), written(7)
	for i := 0; i < len(a); i += 2 {
		if a[i] != b[i] && a[i+1] != b[i+1] {
			t.Errorf("connection %d: %d up and %d down, then %d and %d", i/2+1, a[i], a[i+1], b[i], b[i+1])
		}
	}
	if slices.Equal(a, written(8)) {
		t.Error("a different seed produced the same offsets")
	}
}

func TestProxyPause(t *testing.T) {
	t.Parallel()
	p, near, far, _ := dialThroughProxy(t, chaos.Config{})
	p.Pause()
	p.Pause()
	if _, err := near.Write([]byte("x")); err != nil {
		t.Fatal(err)
	}
	_ = far.SetReadDeadline(time.Now().Add(50 * time.Millisecond))
	if n, err := far.Read(make([]byte, 1)); err == nil {
		t.Errorf("the paused proxy forwarded %d bytes", n)
	}
	p.Resume()
	p.Resume()
	_ = far.SetReadDeadline(time.Now().Add(ioTimeout))
	if n, err := far.Read(make([]byte, 1)); n != 1 {
		t.Errorf("nothing was forwarded after Resume: %v", err)
	}
	testwait.For(t, "the pause and the byte are counted", func() bool { c := p.Counts(); return c.Pauses == 1 && c.Up == 1 })
	p.Pause()
	p.Close() // must not hang on goroutines that are blocked by Pause
}

func TestProxyCutAllAndResetAll(t *testing.T) {
	t.Parallel()
	p, near, far, ended := dialThroughProxy(t, chaos.Config{})
	testwait.For(t, "the connection is cut", func() bool { return p.CutAll() == 1 })
	for _, c := range []*net.TCPConn{near, far} {
		if _, err := io.ReadAll(c); err != nil {
			t.Errorf("read after CutAll returned %v, want EOF", err)
		}
	}
	if r := testwait.Receive(t, "the connection closes", ended); r.Ended != chaos.Cut || p.CutAll() != 0 {
		t.Errorf("got record %+v, want a cut and no remaining connection", r)
	}
	p, near, far, ended = dialThroughProxy(t, chaos.Config{})
	testwait.For(t, "the connection is reset", func() bool { return p.ResetAll() == 1 })
	for _, c := range []*net.TCPConn{near, far} {
		if _, err := io.ReadAll(c); !isReset(err) {
			t.Errorf("read after ResetAll returned %v, want a reset", err)
		}
	}
	if r := testwait.Receive(t, "the connection closes", ended); r.Ended != chaos.Reset || p.Counts().Resets != 1 {
		t.Errorf("got record %+v, want one reset", r)
	}
}

// The proxy propagates a reset from one endpoint to the other.
func TestProxyPropagatesResets(t *testing.T) {
	t.Parallel()
	_, near, far, ended := dialThroughProxy(t, chaos.Config{})
	_ = near.SetLinger(0)
	_ = near.Close()
	if _, err := io.ReadAll(far); !isReset(err) {
		t.Errorf("read returned %v, want a reset", err)
	}
	if r := testwait.Receive(t, "the connection closes", ended); r.Ended != chaos.Broken {
		t.Errorf("got record %+v, want Broken", r)
	}
}

func TestProxyWithoutTarget(t *testing.T) {
	t.Parallel()
	records := make(chan chaos.Record, 1)
	p := listen(t, chaos.Config{Target: freeport.Addr(t), Ended: func(r chaos.Record) { records <- r }})
	c, err := net.Dial("tcp", p.Addr())
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	_ = c.SetDeadline(time.Now().Add(ioTimeout))
	if _, err := c.Read(make([]byte, 1)); err != io.EOF {
		t.Errorf("Read returned %v, want EOF", err)
	}
	if r := testwait.Receive(t, "the connection closes", records); r.Ended != chaos.Unreachable || p.Counts().Unreachable != 1 {
		t.Errorf("got record %+v, want one unreachable connection", r)
	}
}
