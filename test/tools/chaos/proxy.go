// Package chaos injects network faults for tests.
//
// A Proxy forwards TCP connections between two programs. It randomly delays, splits and stalls their data, and
// closes, resets, half-closes or black-holes connections. A seed makes the faults reproducible. Package history
// checks the guarantees that must still hold.
//
//	p, err := chaos.Listen(chaos.Config{Target: "127.0.0.1:4000", Seed: chaos.Seed(t), Plan: chaos.Rough()})
//	defer p.Close()
//	… and dial p.Addr() instead of the target
package chaos

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net"
	"sync"
	"sync/atomic"
	"time"
)

const maxTrace = 24

type Config struct {
	Target string // host:port that connections are forwarded to
	Seed   uint64 // for a given seed, the Nth connection always gets the same fault
	Plan   Plan   // random faults; the zero value forwards data unchanged
	Buffer int    // socket buffer size in bytes, or 0 for the default; loopback is very slow below 128 KiB (two packets)

	// Ended, if set, is called once for each closed connection, from that connection's goroutine.
	Ended func(Record)
}

// A Proxy forwards connections, and injects faults according to its Plan or on demand. It is safe for concurrent use.
type Proxy struct {
	cfg    Config
	ln     net.Listener
	counts counts
	ctx    context.Context
	cancel context.CancelFunc
	wg     sync.WaitGroup // the accept loop, and one goroutine per connection

	mu      sync.Mutex
	conns   map[*conn]struct{}
	open    chan struct{} // closed unless the Proxy is paused
	paused  bool
	trace   []string
	started time.Time
}

// Listen starts a Proxy on a free port of the loopback interface.
func Listen(cfg Config) (*Proxy, error) {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, fmt.Errorf("chaos: %w", err)
	}
	p := &Proxy{cfg: cfg, ln: ln, conns: make(map[*conn]struct{}), open: make(chan struct{}), started: time.Now()}
	close(p.open)
	p.ctx, p.cancel = context.WithCancel(context.Background())
	p.wg.Go(p.accept)
	return p, nil
}

// Addr returns the host:port that the Proxy listens on.
func (p *Proxy) Addr() string { return p.ln.Addr().String() }

// accept runs until Close closes the listener.
func (p *Proxy) accept() {
	for number := 1; ; number++ {
		in, err := p.ln.Accept()
		if err != nil {
			if p.ctx.Err() != nil {
				return
			}
			p.note("accept: %v", err)
			number--
			select { // probably out of file descriptors, so retry
			case <-time.After(10 * time.Millisecond):
			case <-p.ctx.Done():
			}
			continue
		}
		p.counts.connections.Add(1)
		p.wg.Go(func() { p.serve(number, in.(*net.TCPConn)) })
	}
}

func (p *Proxy) serve(number int, in *net.TCPConn) {
	var d net.Dialer
	out, err := d.DialContext(p.ctx, "tcp", p.cfg.Target)
	if err != nil {
		p.counts.unreachable.Add(1)
		_ = in.Close()
		if p.cfg.Ended != nil {
			p.cfg.Ended(Record{Number: number, Ended: Unreachable})
		}
		return
	}
	c := newConn(p, number, in, out.(*net.TCPConn))
	p.mu.Lock()
	p.conns[c] = struct{}{}
	p.mu.Unlock()
	c.run()
	p.mu.Lock()
	delete(p.conns, c)
	p.mu.Unlock()
	if p.cfg.Ended != nil {
		p.cfg.Ended(c.record())
	}
}

// CutAll closes all established connections on both sides, and returns their number. It may miss one that is still
// being set up.
func (p *Proxy) CutAll() int { return p.endAll(Cut) }

// ResetAll is like CutAll, but resets the connections.
func (p *Proxy) ResetAll() int { return p.endAll(Reset) }

func (p *Proxy) endAll(how Fault) (n int) {
	for _, c := range p.snapshot() {
		if c.end(how) {
			n++
		}
	}
	return n
}

func (p *Proxy) snapshot() []*conn {
	p.mu.Lock()
	defer p.mu.Unlock()
	all := make([]*conn, 0, len(p.conns))
	for c := range p.conns {
		all = append(all, c)
	}
	return all
}

// Pause stops all forwarding until Resume. Connections stay open, and new ones are accepted but carry no data.
func (p *Proxy) Pause() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.paused {
		p.paused, p.open = true, make(chan struct{})
		p.counts.pauses.Add(1)
	}
}

func (p *Proxy) Resume() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.paused {
		p.paused = false
		close(p.open)
	}
}

// resumed returns a channel that is closed unless the Proxy is paused.
func (p *Proxy) resumed() <-chan struct{} {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.open
}

func (p *Proxy) Close() {
	p.cancel()
	_ = p.ln.Close()
	p.wg.Wait()
}

func (p *Proxy) Counts() Counts { return p.counts.snapshot() }

// Trace describes the most recent faults, for debugging.
func (p *Proxy) Trace() []string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return append([]string(nil), p.trace...)
}

func (p *Proxy) note(format string, args ...any) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.trace) == maxTrace {
		p.trace = append(p.trace[:0], p.trace[1:]...)
	}
	p.trace = append(p.trace, fmt.Sprintf("%v ", time.Since(p.started).Round(time.Millisecond))+fmt.Sprintf(format, args...))
}

func (p *Proxy) newRand(number, purpose int) *rand.Rand {
	return rand.New(rand.NewPCG(p.cfg.Seed, uint64(number)<<8|uint64(purpose)))
}

type counts struct {
	connections, unreachable             atomic.Int64
	cuts, resets, halfCloses, blackHoles atomic.Int64
	splits, delays, stalls, pauses       atomic.Int64
	up, down, swallowed                  atomic.Int64
}

// Counts holds the statistics of a Proxy.
type Counts struct {
	Connections, Unreachable             int64 // accepted connections, and those whose target could not be dialed
	Cuts, Resets, HalfCloses, BlackHoles int64 // connections
	Splits, Delays, Stalls, Pauses       int64
	Up, Down, Swallowed                  int64 // bytes forwarded to the target, forwarded from it, and discarded
}

func (c *counts) snapshot() Counts {
	return Counts{
		Connections: c.connections.Load(), Unreachable: c.unreachable.Load(),
		Cuts: c.cuts.Load(), Resets: c.resets.Load(), HalfCloses: c.halfCloses.Load(), BlackHoles: c.blackHoles.Load(),
		Splits: c.splits.Load(), Delays: c.delays.Load(), Stalls: c.stalls.Load(), Pauses: c.pauses.Load(),
		Up: c.up.Load(), Down: c.down.Load(), Swallowed: c.swallowed.Load(),
	}
}

// Broken returns the number of connections into which the Proxy injected a fault.
func (c Counts) Broken() int64 { return c.Cuts + c.Resets + c.HalfCloses + c.BlackHoles }

func (c Counts) Add(d Counts) Counts {
	return Counts{
		Connections: c.Connections + d.Connections, Unreachable: c.Unreachable + d.Unreachable,
		Cuts: c.Cuts + d.Cuts, Resets: c.Resets + d.Resets, HalfCloses: c.HalfCloses + d.HalfCloses, BlackHoles: c.BlackHoles + d.BlackHoles,
		Splits: c.Splits + d.Splits, Delays: c.Delays + d.Delays, Stalls: c.Stalls + d.Stalls, Pauses: c.Pauses + d.Pauses,
		Up: c.Up + d.Up, Down: c.Down + d.Down, Swallowed: c.Swallowed + d.Swallowed,
	}
}

func (c Counts) String() string {
	return fmt.Sprintf("%d connections (%d unreachable): %d cut, %d reset, %d half-closed, %d black holes; %d splits, %d delays, %d stalls, %d pauses; %d bytes up, %d down, %d swallowed",
		c.Connections, c.Unreachable, c.Cuts, c.Resets, c.HalfCloses, c.BlackHoles,
		c.Splits, c.Delays, c.Stalls, c.Pauses, c.Up, c.Down, c.Swallowed)
}
