package unicast_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/unicast"
)

func push(t *testing.T, m *unicast.Messenger, topic string, bodies ...string) {
	t.Helper()
	for _, body := range bodies {
		if err := m.Push(t.Context(), "node2", topic, []byte(body)); err != nil {
			t.Fatal(err)
		}
	}
}

func TestPushesUseShortFrames(t *testing.T) {
	simulated(t, func(t *testing.T) {
		const n = 3000
		w, came := newWorld(), make(chan unicast.Message, n)
		there, m := w.listen(t, "node2", noted(came), unicast.Config{}), w.listen(t, "node1", nil, unicast.Config{})
		topic := func(i int) string { return fmt.Sprint(i / 10) } // more topics than indexes
		for i := range n {
			push(t, m, topic(i), fmt.Sprintf("%04d", i))
		}
		time.Sleep(time.Second)
		ids := make(map[codec.ID]bool)
		for i := range n {
			got := testwait.Receive(t, "a push", came)
			if string(got.Body) != fmt.Sprintf("%04d", i) || got.Topic != topic(i) || got.From != "node1" || ids[got.ID] {
				t.Fatalf("push %d: got %+v, want its body and topic, from node1, with a new ID", i, got)
			}
			ids[got.ID] = true
			_ = append(got.Body, "must not reach the next body"...)
		}
		out, in := m.Stats().Push, there.Stats()
		if out.OK != n || out.BytesSent != 4*n || in.Push.Handled != n || in.Push.BytesReceived != 4*n || in.PullListener.BytesIn >= 30*n {
			t.Errorf("sent %+v\nreceived %+v in %d bytes\nwant all pushes handled, with short frames", out, in.Push, in.PullListener.BytesIn)
		}
	})
}

func TestFailedPushDoesNotAffectRestOfBatch(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w, mux := newWorld(), unicast.NewMux()
		mux.Func("t", func(_ context.Context, m unicast.Message) ([]byte, error) {
			switch string(m.Body) {
			case "pause":
				time.Sleep(time.Second)
			case "panic":
				panic("no")
			case "exit":
				runtime.Goexit()
			case "fail":
				return nil, errors.New("no")
			case "unroute":
				mux.Unroute("t")
			}
			return nil, nil
		})
		there, m := w.listen(t, "node2", mux, unicast.Config{MaxMessage: 8}), w.listen(t, "node1", nil, unicast.Config{})
		push(t, m, "t", "too large", "pause", "", "panic", "", "exit", "", "fail", "too large", "", "unroute", "")
		time.Sleep(2 * time.Second)
		s := there.Stats()
		if p := s.Push; p.Handled != 6 || p.HandlerPanics != 2 || p.HandlerErrors != 1 || p.NoListener != 1 || p.Received != 10 || s.NotUnderstood != 2 || s.Handling != 0 {
			t.Errorf("got %+v, %d not understood, %d running; want 10 received, 6 handled, 2 panics, 1 error, 1 without listener, 2 and 0", p, s.NotUnderstood, s.Handling)
		}
	})
}

// The status report lists a topic while its handler fails, even if its pushes use short frames.
func TestShortFramesCountInFailingTopics(t *testing.T) {
	simulated(t, func(t *testing.T) {
		handler := unicast.HandlerFunc(func(_ context.Context, m unicast.Message) ([]byte, error) {
			if string(m.Body) == "fail" {
				return nil, errors.New("no")
			}
			return nil, nil
		})
		w := newWorld()
		there, m := w.listen(t, "node2", handler, unicast.Config{}), w.listen(t, "node1", nil, unicast.Config{})

		push(t, m, "t", "fail", "fail", "fail")
		time.Sleep(time.Second)
		if got := friend.Of(there).Failing().Streaks(); len(got) != 1 || got[0].Failed != 3 {
			t.Errorf("after three failures: got %+v, want one streak of 3", got)
		}

		push(t, m, "t", "succeed")
		time.Sleep(time.Second)
		if got := friend.Of(there).Failing().Streaks(); len(got) != 0 {
			t.Errorf("after a success: got %+v, want no streak", got)
		}
	})
}

func TestPushToCachedTargetReportsSameErrors(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w := newWorld()
		w.listen(t, "node2", echo, unicast.Config{})
		m := w.listen(t, "node1", nil, unicast.Config{MaxMessage: 8})
		push(t, m, "t", "", "")
		over, cancel := context.WithCancel(t.Context())
		cancel()
		wantFailure(t, m.Push(over, "node2", "t", nil), unicast.NotDelivered, context.Canceled)
		wantFailure(t, m.Push(t.Context(), "node2", "t", make([]byte, 9)), unicast.NotDelivered)
		wantFailure(t, m.Push(t.Context(), "node2", "\x00", nil), unicast.NotDelivered)
		w.change("node2", func(p *nodeState) { p.err = errLeft })
		wantFailure(t, m.Push(t.Context(), "node2", "t", nil), unicast.NotDelivered, errLeft)

		there := w.listen(t, "node2", echo, unicast.Config{})
		push(t, m, "t", "", "", "")
		if err := m.Shutdown(within(t)); err != nil {
			t.Error(err)
		}
		wantFailure(t, m.Push(t.Context(), "node2", "t", nil), unicast.NotDelivered, unicast.ErrClosed)
		testwait.For(t, "the pushes", func() bool { return there.Stats().Push.Handled == 3 })
	})
}

// Unwritten short frames are sent on the next connection, in order, with their topics and new IDs.
func TestCarriedPushIsNotOvertaken(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w, came := newWorld(), make(chan unicast.Message, 10_000)
		there := w.listen(t, "node2", noted(came), unicast.Config{})
		dir := newProxiedDirectory(t, w.node("node1"))
		dir.resume()
		m := listen(t, dir, nil, unicast.Config{})
		n, link := 0, dir.proxies[unicast.ServicePull]
		for ; m.Stats().PushesQueued < 100; n++ {
			push(t, m, fmt.Sprint(n%3), fmt.Sprintf("%4000d", n))
			if time.Sleep(time.Millisecond); n == 10 {
				link.pause()
			}
		}
		link.kill()
		link.resume()
		ids := make(map[codec.ID]bool)
		for last := -1; last < n-1; {
			got := testwait.Receive(t, "a push", came)
			i, _ := strconv.Atoi(strings.TrimSpace(string(got.Body)))
			if i <= last || i > n-50 && i != last+1 || got.Topic != fmt.Sprint(i%3) || ids[got.ID] {
				t.Fatalf("got push %d of %d on topic %s after %d, want them in order with their topics and unique IDs", i, n, got.Topic, last)
			}
			last, ids[got.ID] = i, true
		}
		if s := there.Stats().Push; s.Overtaken+s.Duplicates > 0 {
			t.Errorf("got %+v, want no overtaken or duplicate pushes", s)
		}
	})
}

func TestBlockedLogDoesNotBlockCalls(t *testing.T) {
	simulated(t, func(t *testing.T) {
		unread, log := io.Pipe()
		defer unread.Close()
		w := newWorld()
		w.listen(t, "node2", newBlock(), unicast.Config{})
		m := w.listen(t, "node1", nil, unicast.Config{QueueBytes: 64 << 10, Logger: slog.New(slog.NewTextHandler(log, nil))})
		fill(t, m, "node2", 16<<10)
		w.listen(t, "node2", echo, unicast.Config{}) // the queued pushes are lost, and logged
		if err := errors.Join(m.Push(t.Context(), "node2", "", nil), m.Send(t.Context(), "node2", "", nil)); err != nil || m.Stats().PushesLost.NodeGone == 0 {
			t.Errorf("got %v and losses %+v, want nil and some NodeGone", err, m.Stats().PushesLost)
		}
	})
}

func TestRequestInto(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w := newWorld()
		w.listen(t, "node2", unicast.Borrow(echo), unicast.Config{})
		m := w.listen(t, "node1", echo, unicast.Config{})
		reply := []byte("kept")
		for i, size := range []int{0, 5, 5, 100_000, 100_000, 5} {
			for _, node := range []string{"node2", "node1"} {
				body := bytes.Repeat([]byte{byte(i)}, size)
				var err error
				if reply, err = m.RequestInto(within(t), node, "", body, reply[:4]); err != nil || string(reply) != "kept"+string(body) {
					t.Fatalf("sent %d bytes to %s: got %d bytes, %v; want the echo appended to the prefix", size, node, len(reply), err)
				}
			}
		}
	})
}

// A call that starts on the fast path is retried and reported like any other.
func TestFastPathCallsAreRetriedAndReported(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w := newWorld()
		var handled atomic.Int32
		h := on(func(_ context.Context, m unicast.Message) ([]byte, error) {
			handled.Add(1)
			d, err := time.ParseDuration(string(m.Body))
			time.Sleep(d)
			return m.Body, err
		})
		w.listen(t, "node2", h, unicast.Config{})
		link := newProxy(t, tcp(w.url("node2", unicast.ServiceRep)))
		w.change("node2", func(p *nodeState) { p.services[unicast.ServiceRep] = "tcp://" + link.addr })
		m := w.listen(t, "node1", nil, unicast.Config{})
		second := func(body string) error {
			m.Send(t.Context(), "node2", "t", []byte("0s"))
			defer time.AfterFunc(time.Second, link.kill).Stop()
			reply, err := m.Request(t.Context(), "node2", "t", []byte(body))
			if err == nil && string(reply) != body {
				t.Errorf("got reply %q, want %q", reply, body)
			}
			return err
		}
		wantFailure(t, second("no duration"), unicast.HandlerFailed)
		if err := second("2s"); err != nil {
			t.Error(err)
		}
		begun := time.Now()
		wantFailure(t, second("11s"), unicast.Unknown, context.DeadlineExceeded)
		if took := time.Since(begun); took > 10100*time.Millisecond || handled.Load() != 6 {
			t.Errorf("%d calls were handled and the last took %v, want 6 and about 10s", handled.Load(), took)
		}
		if s := m.Stats(); s.Request.Sent != 3 || s.Request.Resent != 2 || s.InFlight != 0 {
			t.Errorf("got %+v, want Sent 3, Resent 2 and none in flight", s.Request)
		}
	})
}

func TestShutdownHandlesUnreadPushes(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w := newWorld()
		there := w.listen(t, "node2", on(func(context.Context, unicast.Message) ([]byte, error) {
			time.Sleep(150 * time.Millisecond)
			return nil, nil
		}), unicast.Config{})
		push(t, w.listen(t, "node1", nil, unicast.Config{}), "", slices.Repeat([]string{strings.Repeat("x", 8<<10)}, 50)...)
		time.Sleep(time.Second)
		if err := there.Shutdown(within(t)); err != nil || there.Stats().Push.Handled != 50 {
			t.Errorf("Shutdown = %v after %d pushes, want nil after 50", err, there.Stats().Push.Handled)
		}
	})
}

// A proxiedDirectory sends traffic for node2 through proxies, which are paused until resume is called.
type proxiedDirectory struct {
	*directory
	proxies map[string]*proxy // by service
}

func newProxiedDirectory(t *testing.T, d *directory) *proxiedDirectory {
	w := &proxiedDirectory{d, make(map[string]*proxy)}
	for _, service := range []string{unicast.ServiceRep, unicast.ServicePull} {
		w.proxies[service] = newProxy(t, tcp(d.w.url("node2", service)))
		w.proxies[service].pause()
	}
	return w
}

func (w *proxiedDirectory) resume() {
	for _, p := range w.proxies {
		p.resume()
	}
}

func (w *proxiedDirectory) Lookup(node, service string) (codec.Endpoint, error) {
	ep, err := w.directory.Lookup(node, service)
	if scheme, _, _ := strings.Cut(ep.URL, "://"); err == nil && node == "node2" {
		ep.URL = scheme + "://" + w.proxies[service].addr
	}
	return ep, err
}
