package unicast_test

import (
	"context"
	"encoding/binary"
	"errors"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/unicast"
)

// tcp returns the host and port of a URL.
func tcp(url string) string { return url[strings.LastIndex(url, "/")+1:] }

// topics returns a Handler that sends the topic of each message to the returned channel.
func topics() (h unicast.Handler, came <-chan string) {
	ch := make(chan string, 10000)
	return on(func(_ context.Context, m unicast.Message) ([]byte, error) {
		ch <- m.Topic
		return nil, nil
	}), ch
}

// fillPushQueue starts node1 and pushes to node2 until the queue is full. The pushes go through a proxy to a peer
// that reads nothing.
func fillPushQueue(t *testing.T, w *world, topic func(i int) string) (m *unicast.Messenger, p *proxy, accepted int) {
	peer := newRawPeer(t, greetPull, false)
	p = newProxy(t, tcp(peer.url))
	w.change("node2", func(at *nodeState) { at.services[unicast.ServicePull] = "tcp://" + p.addr })
	m = w.listen(t, "node1", nil, unicast.Config{IdleTimeout: time.Second})
	for {
		ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
		err := m.Push(ctx, "node2", topic(accepted), make([]byte, 256<<10))
		cancel()
		switch {
		case err == nil:
			accepted++
		case errors.Is(err, unicast.ErrBusy):
			wantFailure(t, err, unicast.NotDelivered, context.DeadlineExceeded)
			return m, p, accepted
		default: // on a busy machine the deadline may pass before Push starts
			wantFailure(t, err, unicast.NotDelivered, context.DeadlineExceeded)
		}
	}
}

// When a connection breaks, the unwritten pushes are sent on the next one. They keep their order, precede later
// pushes, and need no later push to trigger them.
func TestUnwrittenPushesContinueOnNextConnection(t *testing.T) {
	for name, finish := range map[string]func(*testing.T, *unicast.Messenger){
		"automatically": func(*testing.T, *unicast.Messenger) {},
		"before others": func(t *testing.T, m *unicast.Messenger) { mustPush(t, m, "last") },
		"before shutdown": func(t *testing.T, m *unicast.Messenger) {
			if err := m.Shutdown(within(t)); err != nil {
				t.Error(err)
			}
		},
	} {
		runSimulated(t, name, func(t *testing.T) {
			w := newWorld()
			h, came := topics()
			there := w.listen(t, "node2", h, unicast.Config{})
			pull := tcp(w.url("node2", unicast.ServicePull))
			m, p, accepted := fillPushQueue(t, w, strconv.Itoa)
			queued := m.Stats().PushesQueued
			p.setTarget(pull)
			p.kill()
			finish(t, m)
			// The pushes that were already written when the connection broke are lost.
			first, _ := strconv.Atoi(testwait.Receive(t, "a push", came))
			if n := accepted - first; n < queued-1 || n > queued+1 {
				t.Errorf("the first push to arrive was %d of %d, want the first of the %d unwritten ones", first, accepted, queued)
			}
			for i := first + 1; i < accepted; i++ {
				if topic := testwait.Receive(t, "another push", came); topic != strconv.Itoa(i) {
					t.Fatalf("want push %d, got %s", i, topic)
				}
			}
			if name == "before others" {
				if topic := testwait.Receive(t, "the last push", came); topic != "last" {
					t.Errorf("got %s as the last push, want last", topic)
				}
			}
			s := m.Stats()
			if s.PushesLost != (unicast.LostPushes{}) || s.Push.OK < uint64(accepted) {
				t.Errorf("got stats %+v, want no lost pushes", s)
			}
			if there.Stats().Push.Duplicates != 0 || len(came) != 0 {
				t.Errorf("got duplicates or %d extra pushes", len(came))
			}
			testwait.For(t, "none is queued any more", func() bool { return m.Stats().PushesQueued == 0 })
		})
	}
}

func mustPush(t *testing.T, m *unicast.Messenger, topic string) {
	t.Helper()
	if err := m.Push(within(t), "node2", topic, nil); err != nil {
		t.Error(err)
	}
}

// Queued pushes are dropped and counted as lost when there is no new connection, when the node is gone, and when it
// has restarted.
func TestUndeliverablePushesAreCountedAsLost(t *testing.T) {
	for name, row := range map[string]struct {
		during func(w *world)
		gone   bool
	}{
		"no connection": {func(*world) {}, false},
		"gone":          {func(w *world) { w.change("node2", func(p *nodeState) { p.err = errLeft }) }, true},
		"restarted": {func(w *world) {
			w.change("node2", func(p *nodeState) { p.instance += 100 })
		}, true},
	} {
		runSimulated(t, name, func(t *testing.T) {
			w := newWorld()
			w.node("node2")
			m, p, _ := fillPushQueue(t, w, func(int) string { return "" })
			queued := m.Stats().PushesQueued
			// Break the connection, and make new dials fail.
			w.change("node2", func(at *nodeState) {
				at.services[unicast.ServicePull] = "tcp://" + refusing
			})
			p.kill()
			testwait.For(t, "the break is noticed", func() bool { return m.Stats().Lost == 1 })
			if !row.gone {
				ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
				defer cancel()
				wantFailure(t, m.Push(ctx, "node2", "", nil), unicast.NotDelivered)
				if n := m.Stats().PushesQueued; n < queued-1 {
					t.Errorf("only %d of %d pushes are still queued", n, queued)
				}
			}
			row.during(w)
			testwait.For(t, "they are lost", func() bool { return m.Stats().PushesLost.Bytes > 0 })
			s := m.Stats()
			lost := s.PushesLost.ConnectionLost
			if row.gone {
				lost = s.PushesLost.NodeGone
			}
			if sum := s.PushesLost.ConnectionLost + s.PushesLost.NodeGone + s.PushesLost.Closed; lost != sum ||
				int(lost) < queued/2 || s.PushesQueued != 0 { // the socket may have accepted some more
				t.Errorf("with %d queued: got stats %+v, want most lost for one reason and none queued", queued, s)
			}
			if of := peerOf(m, "node2"); of.PushesLost != s.PushesLost || of.Connections != 0 {
				t.Errorf("got peer stats %+v, want no connection and the losses %+v", of, s.PushesLost)
			}
			if err := m.Shutdown(within(t)); err != nil {
				t.Errorf("Shutdown = %v, want nil because no push was queued or lost during it", err)
			}
		})
	}
}

// The test breaks connections at random moments. Pushes may be lost, but none arrives twice, and those after the last
// break arrive in order.
func TestPushesSurviveBreaks(t *testing.T) {
	const n, calm = 20000, 19000
	w := newWorld()
	var mu sync.Mutex
	times := make(map[uint32]int)
	var got []uint32
	arrived := make(chan struct{}, 1)
	there := w.listen(t, "node2", on(func(_ context.Context, m unicast.Message) ([]byte, error) {
		await.Signal(arrived)
		mu.Lock()
		defer mu.Unlock()
		i := binary.BigEndian.Uint32(m.Body)
		if times[i]++; i > calm && i <= n { // pushed after the last break
			got = append(got, i)
		}
		return nil, nil
	}), unicast.Config{})
	p := newProxy(t, tcp(w.url("node2", unicast.ServicePull)))
	w.change("node2", func(at *nodeState) { at.services[unicast.ServicePull] = "tcp://" + p.addr })
	m := w.listen(t, "node1", nil, unicast.Config{})
	stop := make(chan struct{})
	random := testwait.Rand(t.Name())
	var killer sync.WaitGroup
	killer.Go(func() {
		for {
			// Wait for progress, or a slow machine would lose every connection before its first write.
			select {
			case <-stop:
				return
			case <-arrived:
			}
			time.Sleep(time.Duration(random.IntN(10)) * time.Millisecond)
			p.kill()
		}
	})
	var probes uint32 // numbered from n+1
	for i := range uint32(n) {
		if i == calm {
			close(stop)
			killer.Wait()
			// Until the sender has noticed the last break, it may still lose pushes to it.
			testwait.For(t, "a push arrives after the last break", func() bool {
				probes++
				if m.Push(within(t), "node2", "", binary.BigEndian.AppendUint32(nil, n+probes)) != nil {
					return false
				}
				mu.Lock()
				defer mu.Unlock()
				for probe := range probes {
					if times[n+1+probe] > 0 {
						return true
					}
				}
				return false
			})
			if err := m.Push(within(t), "node2", "", binary.BigEndian.AppendUint32(nil, 0)); err != nil {
				t.Error(err)
			}
		}
		body := binary.BigEndian.AppendUint32(make([]byte, 0, 1000), i+1)
		for m.Push(within(t), "node2", "", body[:cap(body)]) != nil {
			// Retry, because the sender was between two connections.
		}
	}
	if err := m.Shutdown(within(t)); err != nil && !errors.Is(err, unicast.ErrPushesLost) {
		t.Error(err)
	}
	testwait.For(t, "the last push arrives", func() bool {
		mu.Lock()
		defer mu.Unlock()
		return times[n] == 1
	})
	mu.Lock()
	defer mu.Unlock()
	for i, times := range times {
		if times > 1 {
			t.Errorf("push %d arrived %d times", i, times)
		}
	}
	if !slices.IsSorted(got) {
		t.Errorf("out of order: %d", got)
	}
	s := m.Stats()
	t.Logf("%d of %d came over %d connections, lost %+v", len(times), n+1+probes, s.Dials, s.PushesLost)
	if there.Stats().Push.Duplicates > 0 {
		t.Error("the receiver counted duplicates")
	}
}

// However often the connection breaks while a message is being handled, it is handled once and its sender gets the
// reply.
func TestReplySurvivesConnectionLossDuringHandler(t *testing.T) {
	for _, row := range []struct {
		name    string
		options []unicast.CallOption
		then    error // returned by the handler
	}{
		{name: "request"},
		{name: "idempotent", options: []unicast.CallOption{unicast.Idempotent}},
		{name: "refused", then: unicast.ErrNoListener},
	} {
		runSimulated(t, row.name, func(t *testing.T) {
			w := newWorld()
			var p *proxy
			var calls atomic.Int32
			there := w.listen(t, "node2", on(func(ctx context.Context, m unicast.Message) ([]byte, error) {
				calls.Add(1)
				for range 3 {
					before := p.accepted.Load()
					p.kill()
					for p.accepted.Load() == before && ctx.Err() == nil { // waits until the sender reconnects to resend
						time.Sleep(time.Millisecond)
					}
				}
				return []byte("done"), row.then
			}), unicast.Config{})
			p = newProxy(t, tcp(w.url("node2", unicast.ServiceRep)))
			w.change("node2", func(at *nodeState) { at.services[unicast.ServiceRep] = "tcp://" + p.addr })
			m := w.listen(t, "node1", nil, unicast.Config{})
			reply, err := m.Request(within(t), "node2", "", nil, row.options...)
			if row.then != nil { // the sender still learns the definite outcome
				wantFailure(t, err, unicast.NotDelivered, row.then)
			} else if err != nil || string(reply) != "done" {
				t.Errorf("got %q, %v; want done", reply, err)
			}
			if n := calls.Load(); n != 1 {
				t.Errorf("the handler was called %d times, want 1", n)
			}
			if s := m.Stats().Request; s.Resent == 0 || s.Retried < s.Resent || s.Sent != 1 {
				t.Errorf("got sender stats %+v, want Sent 1 and some resends", s)
			}
			if s := there.Stats().Request; s.Forgotten != 0 {
				t.Errorf("got receiver stats %+v, want Forgotten 0", s)
			}
		})
	}
}

func TestPushThatEndsEveryConnectionIsLostAlone(t *testing.T) {
	simulated(t, func(t *testing.T) {
		const oversized = 12 << 20 // exceeds the buffers of a connection
		w := newWorld()
		h, came := topics()
		there := w.listen(t, "node2", h, unicast.Config{})
		m := w.listen(t, "node1", nil, unicast.Config{MaxMessage: oversized, QueueBytes: 2 * oversized})
		mustPush(t, m, "earlier")
		testwait.Receive(t, "the earlier push", came)
		if err := m.Push(t.Context(), "node2", "oversized", make([]byte, oversized)); err != nil {
			t.Fatal(err)
		}
		mustPush(t, m, "later")
		if topic := testwait.Receive(t, "the later push", came); topic != "later" {
			t.Errorf("got %s, want later", topic)
		}
		if lost, missing := m.Stats().PushesLost, there.Stats().Push.Missing; lost.ConnectionLost != 1 || missing != 1 {
			t.Errorf("the sender lost %+v and the receiver misses %d, want 1 each", lost, missing)
		}
	})
}
