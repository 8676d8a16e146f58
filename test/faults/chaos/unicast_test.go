//go:build integration

package chaos_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/test/tools/chaos"
	"github.com/parley-mesh/parley/test/tools/fakenode"
	"github.com/parley-mesh/parley/test/tools/harness"
	"github.com/parley-mesh/parley/test/tools/history"
	"github.com/parley-mesh/parley/unicast"
)

// A mailNode is a node whose Messenger makes all connections through a proxy.
type mailNode struct {
	*run
	name       string
	m          *unicast.Messenger
	node       *history.Node
	callers    []caller
	pushers    []*history.Sender
	keep       kept
	shortOneIn [2]int // one in this many calls, and pushes, gets a short deadline
}

// A caller calls Send or Request at random.
type caller struct{ send, ask *history.Sender }

const topic = "chaos"

// newMailNode starts a node that sends to the node named to. sequence is the order required of its pushes.
func newMailNode(r *run, w *registry, name, to string, sequence history.Sequence, callers, pushers int, cfg unicast.Config) *mailNode {
	n := &mailNode{run: r, name: name, node: r.h.Node(name, 1), shortOneIn: [2]int{20, 200}}
	sender := func(kind history.Kind, number int, more history.SenderConfig) *history.Sender {
		more.Name, more.From, more.To, more.Kind = fmt.Sprintf("%s of %s, %d", kind, name, number), name, to, kind
		return r.h.Sender(more)
	}
	for i := range callers {
		more := history.SenderConfig{Repeats: i%2 == 1}
		n.callers = append(n.callers, caller{sender(history.Send, i, more), sender(history.Request, i, more)})
	}
	for i := range pushers {
		n.pushers = append(n.pushers, sender(history.Push, i, history.SenderConfig{Sequence: sequence}))
	}
	n.keep.r = r
	cfg.Logger = harness.NewLog(r.t, name).Logger
	var err error
	if n.m, err = friend.Of(new(unicast.Messenger)).Listen(fakenode.Of(w.node(name)), unicast.HandlerFunc(n.handle), cfg); err != nil {
		r.t.Fatal(err)
	}
	r.t.Cleanup(func() { _ = n.m.Close() })
	return n
}

var errFails = errors.New("this one fails")

// fails reports whether the handler returns an error for m. Both ends can compute it.
func fails(m *history.Message) bool { return m.Sum%16 == 0 }

func (n *mailNode) handle(ctx context.Context, in unicast.Message) (reply []byte, err error) {
	m, handling, ok := n.node.Handle(in.Body)
	if !ok {
		return nil, nil
	}
	defer func() { handling.Done(err) }()
	rnd := rand.New(rand.NewPCG(n.seed, m.Seq<<8^m.Sender))
	if in.Kind == codec.KindPush {
		if rnd.IntN(1000) == 0 {
			time.Sleep(time.Duration(rnd.Int64N(int64(2 * time.Millisecond))))
		}
	} else {
		switch rnd.IntN(100) {
		case 0:
			select {
			case <-ctx.Done():
				return nil, ctx.Err()
			case <-time.After(time.Duration(rnd.Int64N(int64(40 * time.Millisecond)))):
			}
		case 1, 2, 3, 4:
			time.Sleep(time.Duration(rnd.Int64N(int64(4 * time.Millisecond))))
		}
	}
	if again, err := history.Parse(in.Body); err != nil || again != *m {
		n.h.Wrong("%s: a body changed while it was handled: %v, %v", n.name, again, err)
	}
	if rnd.IntN(20) == 0 {
		n.keep.swap(in.Body, *m)
	} else {
		defer scribble(in.Body) // the handler owns the body
	}
	if fails(m) {
		return nil, errFails
	}
	return m.Reply(n.name, size(rnd)).Append(nil), nil
}

// call sends and requests until over returns true.
func (n *mailNode) call(c caller, to string, over func() bool, options ...unicast.CallOption) {
	rnd := n.newRand("calls of %s", c.send.Name())
	again := make(map[*history.Sender]*history.Message)
	for attempt := uint32(1); !over(); attempt++ {
		s := c.send
		if rnd.IntN(2) == 0 {
			s = c.ask
		}
		m := again[s]
		if m != nil {
			m = s.Again(m, attempt)
		} else {
			m = s.Next(attempt, size(rnd))
		}
		again[s] = nil
		body := m.Append(nil)
		ctx, done := n.limit(rnd, n.shortOneIn[0])
		var ret history.Return
		var err error
		if s == c.ask {
			ret.Reply, err = n.m.Request(ctx, to, topic, body, options...)
		} else {
			err = n.m.Send(ctx, to, topic, body, options...)
		}
		ret.Ended, ret.Err, ret.Outcome = done(), err, history.Unknown
		scribble(body) // the Messenger must not use it after returning
		e, ok := errors.AsType[*unicast.Error](err)
		switch {
		case err == nil:
			ret.Outcome = history.OK
		case !ok:
			n.h.Wrong("%s: unclassified error: %v", n.name, err)
		case e.Outcome == unicast.NotDelivered:
			ret.Outcome = history.Refused
			again[s] = m
		case e.Outcome == unicast.HandlerFailed:
			ret.Outcome = history.Failed
			if !fails(m) && !errors.Is(err, context.DeadlineExceeded) {
				n.h.Wrong("%s: the handler did not fail: %v", n.name, err)
			}
		}
		s.Return(m, ret)
		if n.shortOneIn[0] == 0 && ok && e.Outcome != unicast.HandlerFailed {
			n.h.Wrong("%s: failed despite a long timeout: %v", n.name, err)
		}
	}
}

func (n *mailNode) push(s *history.Sender, to string, over func() bool) {
	rnd := n.newRand("pushes of %s", s.Name())
	var again *history.Message
	for !over() {
		m := again
		if m != nil {
			m = s.Again(m, 1)
		} else {
			m = s.Next(1, size(rnd))
		}
		again = nil
		ctx, done := n.limit(rnd, n.shortOneIn[1])
		body := m.Append(nil)
		err := n.m.Push(ctx, to, topic, body)
		ret := history.Return{Outcome: history.Accepted, Ended: done(), Err: err}
		scribble(body)
		if err != nil {
			ret.Outcome, again = history.Refused, m
		}
		s.Return(m, ret)
		if err == nil {
			continue
		}
		if n.shortOneIn[1] == 0 {
			n.h.Wrong("%s: failed despite a long timeout: %v", n.name, err)
		}
		if e, ok := errors.AsType[*unicast.Error](err); !ok || e.Outcome != unicast.NotDelivered {
			n.h.Wrong("%s: an error of Push that is not NOT DELIVERED: %v", n.name, err)
		}
	}
}

// work starts all callers and pushers.
func (n *mailNode) work(wg *sync.WaitGroup, to string, over func() bool) {
	for i, c := range n.callers {
		var options []unicast.CallOption
		if i%2 == 1 {
			options = append(options, unicast.Idempotent)
		}
		wg.Go(func() { n.call(c, to, over, options...) })
	}
	for _, s := range n.pushers {
		wg.Go(func() { n.push(s, to, over) })
	}
}

func (n *mailNode) pushTally() history.Tally { return n.h.Tally(n.pushers...) }

func (n *mailNode) callTally() (sum history.Tally) {
	for _, c := range n.callers {
		sum = sum.Add(n.h.Tally(c.send, c.ask))
	}
	return sum
}

// Two nodes exchange messages over connections that break constantly. Every reported outcome is true, and only
// idempotent messages are handled twice.
func TestUnicast(t *testing.T) {
	t.Parallel()
	r := newRun(t)
	w := newRegistry(func(node, service, hostport string) string {
		return r.listen(node+" "+service, chaos.Config{Target: hostport, Plan: chaos.Rough(), Buffer: socketBuffer}).Addr()
	})
	a := newMailNode(r, w, "a", "b", history.AnyOrder, 8, 1, unicast.Config{QueueBytes: 256 << 10})
	b := newMailNode(r, w, "b", "a", history.AnyOrder, 8, 1, unicast.Config{InFlight: 4, QueueBytes: 64 << 10})
	var wg sync.WaitGroup
	a.work(&wg, "b", r.over)
	b.work(&wg, "a", r.over)
	pushed := func() bool { return a.pushTally().Add(b.pushTally()).Handled >= 200 }
	r.watch(floor{cuts: 10, resets: 5, halfCloses: 5, blackHoles: 2, splits: 50, delays: 20, stalls: 10, handled: 500, also: pushed})
	wg.Wait()
	for _, n := range []*mailNode{a, b} {
		if err := n.m.Shutdown(within(t, waitLimit)); err != nil && !errors.Is(err, unicast.ErrPushesLost) {
			t.Errorf("%s: %v", n.name, err)
		}
	}
	r.h.Settle()
	for _, n := range []*mailNode{a, b} {
		st := n.m.Stats()
		r.checkStats(n.name+": for requests", st.RepListener)
		r.checkStats(n.name+": for pushes", st.PullListener)
		if st.NotUnderstood != 0 || st.Foreign != 0 {
			t.Errorf("%s received messages that were never sent: %+v", n.name, st)
		}
		lost := st.PushesLost
		known := int(lost.ConnectionLost + lost.NodeGone + lost.Closed)
		missing := n.pushTally().Lost
		t.Logf("%s: %d pushes were not handled, of which it counted %d", n.name, missing, known)
		if known > missing {
			t.Errorf("%s counted %d lost pushes, want at most the %d that are missing", n.name, known, missing)
		}
	}
	tally := a.pushTally().Add(b.pushTally())
	t.Logf("pushes: %v", tally)
	r.report()
}
