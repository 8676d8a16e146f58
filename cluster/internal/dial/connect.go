package dial

import (
	"context"
	"math"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/parley-mesh/parley/internal/net/dialrace"
)

const (
	synGap    = time.Second // after which the kernel first repeats a SYN
	redialGap = 2 * synGap  // between fresh dials of a silent address
)

// timedConn is a connection, and how long its dial took.
type timedConn struct {
	net.Conn
	took time.Duration
}

// connect makes a TCP connection to addr for q by dial.
//
// The kernel repeats a SYN after ever longer pauses, so a dial that has much time, as one to a far member, would notice
// a repaired link seconds late. Fresh dials therefore run beside it, one at a time. The first goes on, since the
// answer may only be slow, and its error is the one that counts.
func (d *Dialer) connect(ctx context.Context, q Request, addr netip.AddrPort, dial func(context.Context) (net.Conn, error)) (net.Conn, time.Duration, error) {
	timed := func(ctx context.Context) (timedConn, error) {
		begun := time.Now()
		conn, err := dial(ctx)
		return timedConn{conn, time.Since(begun)}, err
	}
	if q.To.Leaf { // silence is usual at its addresses, and it has other ways
		c, err := timed(ctx)
		return c.Conn, c.took, err
	}
	window := newWindow() // a liveness probe must not wait for other dials
	if q.use != forProbe {
		window = d.enterWindow(addr)
		defer d.leaveWindow(addr)
	}
	overdue := searchGap + 3*d.roundTrip(q.To)

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	patient := func(ctx context.Context) (timedConn, error) {
		defer cancel()
		release, err := window.acquire(ctx, overdue, q.isCallBack)
		if err != nil {
			return timedConn{}, &net.OpError{Op: "dial", Net: "tcp", Addr: net.TCPAddrFromAddrPort(addr), Err: err}
		}
		c, err := timed(ctx)
		release(ctx.Err() == nil)
		return c, err
	}
	if q.isCallBack { // the caller repeats its request
		c, err := patient(ctx)
		return c.Conn, c.took, err
	}
	fresh := func(ctx context.Context) (timedConn, error) {
		for {
			release, err := window.acquire(ctx, overdue, q.isCallBack)
			if err != nil {
				return timedConn{}, err
			}
			turn, endTurn := context.WithTimeout(ctx, redialGap)
			c, err := timed(turn)
			release(turn.Err() == nil)
			if err == nil {
				endTurn()
				return c, nil
			}
			<-turn.Done()
			endTurn()
		}
	}
	c, winner, errs := dialrace.First(ctx, []dialrace.Attempt[timedConn]{{Run: patient, Patience: redialGap}, {Run: fresh}})
	if winner < 0 {
		return nil, 0, errs[0]
	}
	return c.Conn, c.took, nil
}

// window limits the concurrent dials of one address, so that the retries of links, call-backs and relayed callers do
// not add up at a host that drops SYNs. Like TCP's congestion window, it shrinks to one dial when a dial is overdue,
// and grows by one with each answer. It starts unlimited, and is forgotten soon after the last dial.
type window struct {
	users int // calls of connect; guarded by Dialer.mu

	mu         sync.Mutex
	size, used int
	waiting    []chan struct{} // the newest is served first, because its caller has the most time left
}

const unlimited = math.MaxInt

func newWindow() *window { return &window{size: unlimited} }

func (d *Dialer) enterWindow(addr netip.AddrPort) *window {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.windows[addr] == nil {
		d.windows[addr] = newWindow()
	}
	d.windows[addr].users++
	return d.windows[addr]
}

// leaveWindow keeps the window for a while, because callers that have failed together also return together.
func (d *Dialer) leaveWindow(addr netip.AddrPort) {
	time.AfterFunc(redialGap, func() {
		d.mu.Lock()
		defer d.mu.Unlock()
		d.windows[addr].users--
		if d.windows[addr].users == 0 {
			delete(d.windows, addr)
		}
	})
}

// acquire waits for a slot, which the dial holds until it calls release or redialGap has passed. A dial that starts
// while the window is unlimited needs no slot, so that one lost SYN delays no other dial.
func (w *window) acquire(ctx context.Context, overdue time.Duration, yields bool) (release func(isAnswered bool), _ error) {
	granted, needsSlot := make(chan struct{}), false
	w.update(func() {
		switch needsSlot = w.size != unlimited; {
		case !needsSlot:
			close(granted)
		case yields:
			w.waiting = slices.Insert(w.waiting, 0, granted)
		default:
			w.waiting = append(w.waiting, granted)
		}
	})
	free := sync.OnceFunc(func() {
		w.update(func() {
			if i := slices.Index(w.waiting, granted); i >= 0 {
				w.waiting = slices.Delete(w.waiting, i, i+1)
			} else if needsSlot {
				w.used--
			}
		})
	})
	select {
	case <-granted:
	case <-ctx.Done():
	}
	if ctx.Err() != nil {
		free()
		return nil, ctx.Err()
	}
	shrink := time.AfterFunc(overdue, func() { w.update(func() { w.size = 1 }) })
	expire, begun := time.AfterFunc(redialGap, free), time.Now()
	return func(isAnswered bool) {
		shrink.Stop()
		if !isAnswered && needsSlot {
			expire.Reset(synGap - time.Since(begun)) // impatient callers must not speed up the dials
			return
		}
		expire.Stop()
		w.update(func() {
			if isAnswered && w.size != unlimited {
				w.size++
			}
		})
		free()
	}, nil
}

// update applies a change, and grants the slots that are free afterwards.
func (w *window) update(change func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	change()
	for last := len(w.waiting) - 1; last >= 0 && w.used < w.size; last-- {
		close(w.waiting[last])
		w.waiting = w.waiting[:last]
		w.used++
	}
}
