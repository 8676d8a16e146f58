package chaos

import (
	"errors"
	"io"
	"math/rand/v2"
	"net"
	"runtime"
	"sync"
	"sync/atomic"
	"time"
)

// PieceSize is the maximum number of bytes that a Proxy forwards per read.
const PieceSize = 32 << 10

// Record describes a closed connection.
type Record struct {
	Number   int // starts at 1, in accept order
	Ended    Fault
	Up, Down Flow // to the target, and from it
}

// Flow is one direction of a connection.
type Flow struct {
	Read    int64 // bytes read from the source
	Written int64 // bytes written to the destination
}

// conn is one proxied connection. It has a flow in each direction, and at most one planned fault.
type conn struct {
	p        *Proxy
	number   int
	began    time.Time
	planned  plannedFault
	up, down flow

	injected   chan struct{} // closed once the planned fault has been injected
	injectOnce sync.Once
	done       chan struct{} // closed when both sides are being closed
	endOnce    sync.Once
	ended      atomic.Int64 // Fault
}

// flow is one direction of a connection. A single goroutine runs pump for it.
type flow struct {
	name     string
	src, dst *net.TCPConn
	rng      *rand.Rand
	forward  *atomic.Int64 // the Proxy's byte counter for this direction
	limit    int64         // bytes to forward before the fault is injected; negative for no limit

	read, written atomic.Int64
	discard       atomic.Bool // drop all further input
	failed        atomic.Bool // a write to dst has failed
	finished      atomic.Bool // pump has returned
}

func newConn(p *Proxy, number int, in, out *net.TCPConn) *conn {
	c := &conn{p: p, number: number, began: time.Now(), planned: p.cfg.Plan.draw(p.newRand(number, 0)), injected: make(chan struct{}), done: make(chan struct{})}
	c.up = flow{name: "up", src: in, dst: out, rng: p.newRand(number, 1), forward: &p.counts.up, limit: -1}
	c.down = flow{name: "down", src: out, dst: in, rng: p.newRand(number, 2), forward: &p.counts.down, limit: -1}
	switch {
	case c.planned.fault == Orderly:
	case c.planned.up:
		c.up.limit = c.planned.after
	default:
		c.down.limit = c.planned.after
	}
	if b := p.cfg.Buffer; b > 0 {
		for _, s := range []*net.TCPConn{in, out} {
			_ = s.SetReadBuffer(b)
			_ = s.SetWriteBuffer(b)
		}
	}
	return c
}

// run forwards data until the connection closes, and waits for both flows.
func (c *conn) run() {
	var wg sync.WaitGroup
	wg.Go(func() { c.pump(&c.up, &c.down) })
	wg.Go(func() { c.pump(&c.down, &c.up) })
	pumped := make(chan struct{})
	go func() { // exits when both flows have returned
		wg.Wait()
		close(pumped)
	}()
	timer := time.NewTimer(c.planned.life)
	defer timer.Stop()
	due, injected := timer.C, c.injected
	if c.planned.fault == Orderly {
		due = nil
	}
	for running := true; running; {
		select {
		case <-pumped:
			running = false
		case <-due:
			due = nil
			select {
			case <-c.injected:
				c.end(Cut) // the black hole has expired
			default:
				c.inject(nil)
			}
		case <-injected:
			injected = nil
			if c.planned.fault == BlackHole {
				timer.Reset(c.planned.hole)
				due = timer.C
			} else {
				due = nil
			}
		case <-c.p.ctx.Done():
			c.end(Closed)
			<-pumped
			running = false
		}
	}
	c.end(Orderly)
}

func (c *conn) record() Record {
	return Record{
		Number: c.number, Ended: Fault(c.ended.Load()),
		Up:   Flow{Read: c.up.read.Load(), Written: c.up.written.Load()},
		Down: Flow{Read: c.down.read.Load(), Written: c.down.written.Load()},
	}
}

// inject injects the planned fault, once. at is the flow that reached its byte limit, or nil if the timer fired.
func (c *conn) inject(at *flow) {
	c.injectOnce.Do(func() {
		defer close(c.injected)
		where := "by timer"
		if at != nil {
			where = at.name
		}
		switch f := c.planned; f.fault {
		case Cut, Reset:
			c.end(f.fault)
		case HalfClose:
			c.p.counts.halfCloses.Add(1)
			c.ended.Store(int64(HalfClose))
			half := &c.up
			if f.down {
				half = &c.down
			}
			half.discard.Store(true)
			_ = half.dst.CloseWrite()
		case BlackHole:
			c.p.counts.blackHoles.Add(1)
			c.ended.Store(int64(BlackHole))
			c.up.discard.Store(f.up)
			c.down.discard.Store(f.down)
		}
		c.p.note("connection %d: %v, %s, after %v, %d bytes up and %d down",
			c.number, c.planned.fault, where, time.Since(c.began).Round(time.Millisecond), c.up.written.Load(), c.down.written.Load())
	})
}

func (c *conn) end(how Fault) (first bool) {
	c.endOnce.Do(func() {
		first = true
		switch how {
		case Cut:
			if Fault(c.ended.Load()) != BlackHole {
				c.p.counts.cuts.Add(1)
			}
		case Reset:
			c.p.counts.resets.Add(1)
		}
		c.ended.CompareAndSwap(int64(Orderly), int64(how)) // keep the first cause
		close(c.done)
		for _, s := range []*net.TCPConn{c.up.src, c.up.dst} {
			if how == Reset || how == Broken {
				_ = s.SetLinger(0)
			}
			_ = s.Close()
		}
	})
	return first
}

// sleep waits for d. It returns false if the connection closes first.
func (c *conn) sleep(d time.Duration) bool {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-t.C:
		return true
	case <-c.done:
		return false
	}
}

// awaitResume blocks while the Proxy is paused. It returns false if the connection closes first.
func (c *conn) awaitResume() bool {
	select {
	case <-c.p.resumed():
		return true
	case <-c.done:
		return false
	}
}

// pump copies from f.src to f.dst until either side closes. back is the opposite flow.
func (c *conn) pump(f, back *flow) {
	defer f.finished.Store(true)
	buf := make([]byte, PieceSize)
	for {
		if !c.awaitResume() {
			return
		}
		n, err := f.src.Read(buf)
		f.read.Add(int64(n))
		if n > 0 && !c.handle(f, back, buf[:n]) {
			return
		}
		switch {
		case errors.Is(err, io.EOF):
			if !f.discard.Load() {
				_ = f.dst.CloseWrite()
			}
			if back.failed.Load() {
				c.end(Broken) // reset the peer that was still writing to the closed side
			}
			return
		case err != nil:
			c.end(Broken)
			return
		}
		plan := &c.p.cfg.Plan
		if plan.Stall > 0 && f.rng.Float64() < plan.Stall {
			c.p.counts.stalls.Add(1)
			if !c.sleep(upTo(f.rng, plan.MaxStall)) {
				return
			}
		}
	}
}

// handle forwards b, or only part of it if the planned fault is due. It returns false if the flow should stop.
func (c *conn) handle(f, back *flow, b []byte) bool {
	if !c.awaitResume() {
		return false
	}
	plan := &c.p.cfg.Plan
	if plan.Delay > 0 && f.rng.Float64() < plan.Delay {
		c.p.counts.delays.Add(1)
		if !c.sleep(upTo(f.rng, plan.MaxDelay)) {
			return false
		}
	}
	reachesLimit := false
	if f.limit >= 0 {
		if left := f.limit - f.written.Load(); left <= int64(len(b)) {
			reachesLimit = true
			c.swallowed(len(b) - int(max(left, 0)))
			b = b[:max(left, 0)]
		}
	}
	if f.discard.Load() {
		c.swallowed(len(b))
		return true
	}
	err := c.write(f, b)
	if reachesLimit {
		f.limit = -1
		f.discard.Store(true) // no data may follow the dropped bytes
		c.inject(f)
	}
	if err == nil || f.discard.Load() {
		return true
	}
	// The destination accepts no more data. Let the opposite flow finish before resetting the connection.
	f.failed.Store(true)
	f.discard.Store(true)
	if back.finished.Load() {
		c.end(Broken)
		return false
	}
	return true
}

func (c *conn) swallowed(n int) { c.p.counts.swallowed.Add(int64(n)) }

func (c *conn) write(f *flow, b []byte) error {
	plan := &c.p.cfg.Plan
	if len(b) < 2 || plan.Split == 0 || f.rng.Float64() >= plan.Split {
		return f.put(b)
	}
	c.p.counts.splits.Add(1)
	single := f.rng.IntN(4) == 0 // send the first bytes one at a time
	for parts := 2 + f.rng.IntN(14); parts > 1 && len(b) > 1; parts-- {
		n := 1
		if !single {
			n += f.rng.IntN(len(b) - 1)
		}
		if err := f.put(b[:n]); err != nil {
			return err
		}
		b = b[n:]
		if f.rng.IntN(4) == 0 { // makes it more likely that the reader gets this part separately
			c.sleep(50 * time.Microsecond)
		} else {
			runtime.Gosched()
		}
	}
	return f.put(b)
}

func (f *flow) put(b []byte) error {
	n, err := f.dst.Write(b)
	f.written.Add(int64(n))
	f.forward.Add(int64(n))
	return err
}
