package unicast_test

import (
	"context"
	"errors"
	"strconv"
	"sync"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/parley-mesh/parley/internal/testutil/property"
	"github.com/parley-mesh/parley/test/tools/chaos"
	"github.com/parley-mesh/parley/unicast"
)

// The test applies random faults to the links between two nodes, and checks the delivery guarantees throughout.
// PARLEY_TEST_COUNT sets the number of runs.
func TestGuaranteesHoldUnderLinkFaults(t *testing.T) {
	property.Check(t, 4, func(rt *rapid.T) {
		l := newLinks(rt)
		defer l.close()
		rt.Repeat(map[string]func(*rapid.T){
			"push":   l.push,
			"send":   l.send,
			"reset":  func(*rapid.T) { l.each((*chaos.Proxy).ResetAll) },
			"cut":    func(*rapid.T) { l.each((*chaos.Proxy).CutAll) },
			"pause":  func(*rapid.T) { l.each(func(p *chaos.Proxy) int { p.Pause(); return 0 }) },
			"resume": func(*rapid.T) { l.resume() },
			"move":   func(*rapid.T) { l.move() },
			"refuse": func(*rapid.T) { l.refuse() },
			"wait": func(rt *rapid.T) {
				time.Sleep(time.Duration(rapid.IntRange(1, 80).Draw(rt, "ms")) * time.Millisecond)
			},
			"": l.check,
		})
		l.settle(rt)
	})
}

// links models the connections from node1 to node2, which take one of two routes.
type links struct {
	w      *world
	m      *unicast.Messenger
	dir    *directory // of node2
	routes [2][2]*chaos.Proxy
	route  int // the route that the directory lists

	sent     int // number of the last message
	cleanups []func()

	mu        sync.Mutex
	handled   map[int]int  // times handled, by message
	last      int          // the last push that was handled
	reordered []int        // pushes that were handled after later ones
	outcomes  map[int]bool // definite results of calls: true if handled, false if not delivered
}

func newLinks(rt *rapid.T) *links {
	l := &links{w: newWorld(), handled: make(map[int]int), outcomes: make(map[int]bool)}
	l.dir = l.w.node("node2")
	there, err := unicast.ListenOn(l.dir, on(l.handle), unicast.Config{Logger: silent})
	if err != nil {
		rt.Fatal(err)
	}
	l.cleanups = append(l.cleanups, func() { there.Close() })
	for i, service := range []string{unicast.ServiceRep, unicast.ServicePull} {
		target := tcp(l.w.url("node2", service))
		for route := range l.routes {
			p, err := chaos.Listen(chaos.Config{Target: target})
			if err != nil {
				rt.Fatal(err)
			}
			l.routes[route][i] = p
			l.cleanups = append(l.cleanups, p.Close)
		}
	}
	l.advertise(l.routes[0][0].Addr(), l.routes[0][1].Addr())
	l.m, err = unicast.ListenOn(l.w.node("node1"), nil, unicast.Config{Logger: silent, Heartbeat: 15 * time.Millisecond})
	if err != nil {
		rt.Fatal(err)
	}
	return l
}

func (l *links) close() {
	l.m.Close()
	for _, end := range l.cleanups {
		end()
	}
}

func (l *links) advertise(rep, pull string) {
	l.w.change("node2", func(p *nodeState) {
		p.services[unicast.ServiceRep], p.services[unicast.ServicePull] = "tcp://"+rep, "tcp://"+pull
	})
}

func (l *links) handle(_ context.Context, m unicast.Message) ([]byte, error) {
	n, _ := strconv.Atoi(m.Topic[1:])
	l.mu.Lock()
	defer l.mu.Unlock()
	l.handled[n]++
	if m.Topic[0] == 'p' {
		if n < l.last {
			l.reordered = append(l.reordered, n)
		}
		l.last = n
	}
	return nil, nil
}

func (l *links) push(rt *rapid.T) {
	for range rapid.IntRange(1, 10).Draw(rt, "pushes") {
		l.sent++
		ctx, cancel := context.WithTimeout(rt.Context(), 20*time.Millisecond)
		err := l.m.Push(ctx, "node2", "p"+strconv.Itoa(l.sent), make([]byte, 100))
		cancel()
		l.returned(rt, l.sent, err, false)
	}
}

func (l *links) send(rt *rapid.T) {
	l.sent++
	ctx, cancel := context.WithTimeout(rt.Context(), time.Duration(rapid.IntRange(1, 100).Draw(rt, "ms"))*time.Millisecond)
	defer cancel()
	err := l.m.Send(ctx, "node2", "s"+strconv.Itoa(l.sent), nil)
	l.returned(rt, l.sent, err, true)
}

// returned records the outcome that a call reported for its message.
func (l *links) returned(rt *rapid.T, n int, err error, acknowledged bool) {
	e, _ := errors.AsType[*unicast.Error](err)
	l.mu.Lock()
	defer l.mu.Unlock()
	switch {
	case err == nil && acknowledged:
		l.outcomes[n] = true
	case err == nil:
	case e == nil:
		rt.Fatalf("message %d: %v", n, err)
	case e.Outcome == unicast.NotDelivered:
		l.outcomes[n] = false
	}
}

func (l *links) each(do func(*chaos.Proxy) int) {
	for _, p := range l.routes[l.route] {
		do(p)
	}
}

func (l *links) resume() {
	for _, route := range l.routes {
		for _, p := range route {
			p.Resume()
		}
	}
	l.advertise(l.routes[l.route][0].Addr(), l.routes[l.route][1].Addr())
}

func (l *links) move() {
	l.route = 1 - l.route
	l.advertise(l.routes[l.route][0].Addr(), l.routes[l.route][1].Addr())
}

func (l *links) refuse() { l.advertise(refusing, refusing) }

// check verifies the invariants that must hold at all times.
func (l *links) check(rt *rapid.T) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.reordered) > 0 {
		rt.Fatalf("pushes %d were handled after later ones", l.reordered)
	}
	for n, times := range l.handled {
		handled, known := l.outcomes[n]
		if times > 1 || known && !handled {
			rt.Fatalf("message %d was handled %d times; definite outcome: %v, reported as handled: %v", n, times, known, handled)
		}
	}
	for n, handled := range l.outcomes {
		if handled && l.handled[n] != 1 {
			rt.Fatalf("message %d was acknowledged and handled %d times, want once", n, l.handled[n])
		}
	}
	if s := l.m.Stats(); s.Connections > 4 || s.PushesQueuedBytes > 8<<20 || s.InFlight != 0 {
		rt.Fatalf("got %d connections, %d queued bytes and %d calls in flight; want at most 4, at most 8 MiB and 0", s.Connections, s.PushesQueuedBytes, s.InFlight)
	}
}

// settle removes the faults, and checks that messages flow again.
func (l *links) settle(rt *rapid.T) {
	l.resume()
	ctx, cancel := context.WithTimeout(rt.Context(), waitLimit)
	defer cancel()
	l.sent++
	if err := l.m.Send(ctx, "node2", "s"+strconv.Itoa(l.sent), nil); err != nil {
		rt.Fatalf("after all faults: %v", err)
	}
	for l.m.Stats().PushesQueued > 0 && ctx.Err() == nil {
		time.Sleep(time.Millisecond)
	}
	l.check(rt)
	if err := l.m.Shutdown(ctx); err != nil && !errors.Is(err, unicast.ErrPushesLost) {
		rt.Fatalf("Shutdown: %v", err)
	}
	if s := l.m.Stats(); s.Connections != 0 || s.PushesQueued != 0 || len(s.Peers) > 1 {
		rt.Fatalf("after Shutdown: got %d connections, %d pushes and peers %v; want 0, 0 and at most one peer", s.Connections, s.PushesQueued, s.Peers)
	}
	l.check(rt)
}
