package sp_test

import (
	"context"
	"errors"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"go.nanomsg.org/mangos/v3/protocol/req"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/sp"
)

// newWorker returns a Replier that handles one request at a time. The request body is the duration of the job.
func newWorker(t *testing.T, cfg sp.Config) *sp.Replier {
	var running atomic.Int32
	cfg.Handling = 1
	return newReplier(t, func(ctx context.Context, in sp.Inbound) []byte {
		if running.Add(1) > 1 {
			t.Error("two handlers run at once")
		}
		defer running.Add(-1)
		d, _ := time.ParseDuration(string(in.Body))
		select {
		case <-time.After(d):
			return in.Body
		case <-ctx.Done():
			return nil
		}
	}, cfg)
}

func requesterOf(t *testing.T, cfg sp.Config, workers ...*sp.Replier) *sp.Requester {
	r := openRequester(t, cfg)
	for i, w := range workers {
		must(t, r.Dial(w.URL()), r.WaitConnected(within(t, soon), i+1))
	}
	return r
}

func runJob(t *testing.T, r *sp.Requester, job string, limit time.Duration) {
	if reply, err := r.Request(within(t, limit), []byte(job)); err != nil || string(reply) != job {
		t.Errorf("job %s: got %q, %v, want an echo", job, reply, err)
	}
}

func TestRequestGoesToAFreeProvider(t *testing.T) {
	simulate(t, func(t *testing.T) {
		cfg := quiet(sp.Config{})
		a, b := newWorker(t, cfg), newWorker(t, cfg)
		var others sync.WaitGroup
		defer others.Wait()
		others.Go(func() { runJob(t, requesterOf(t, cfg, a), "1m", time.Hour) })
		others.Go(func() { runJob(t, requesterOf(t, cfg, b), "10s", time.Hour) })
		time.Sleep(time.Second)
		r := requesterOf(t, cfg, a, b)
		if _, err := r.Request(within(t, time.Second), []byte("0s")); !errors.Is(err, sp.ErrNotSent) || !strings.Contains(err.Error(), "busy") {
			t.Errorf("while both are busy: got %v, want ErrNotSent that mentions \"busy\"", err)
		}
		runJob(t, r, "1ms", 9*time.Second)
		for range 10 {
			runJob(t, r, "1ms", 40*time.Millisecond)
		}
		if r.Stats().Declined != 2 || a.Stats().Declined != 1 {
			t.Errorf("requester stats = %+v, want Declined 2\nworker stats = %+v, want Declined 1", r.Stats(), a.Stats())
		}
	})
}

// A Requester is still served while requests that queue at the replier keep it permanently busy.
func TestDeclinedRequestDoesNotStarve(t *testing.T) {
	simulate(t, func(t *testing.T) {
		cfg := quiet(sp.Config{})
		w := newWorker(t, cfg)
		conn, ctx := newRequester(t, w.URL(), cfg), within(t, time.Minute)
		var others sync.WaitGroup
		defer others.Wait()
		for range 3 {
			others.Go(func() {
				for range 20 {
					_, _ = conn.Request(ctx, []byte("1s"))
				}
			})
		}
		time.Sleep(time.Second / 2)
		runJob(t, requesterOf(t, cfg, w), "1s", 15*time.Second)
	})
}

// Every job is handled once, and a free slot does not cause every queued request to be resent.
func TestHandlingWithManyRequesters(t *testing.T) {
	a, b := newWorker(t, sp.Config{}), newWorker(t, sp.Config{})
	var jobs sync.WaitGroup
	for range 3 {
		r := requesterOf(t, sp.Config{}, a, b)
		for range 50 {
			jobs.Go(func() { runJob(t, r, "100us", soon) })
		}
	}
	jobs.Wait()
	must(t, a.Close(), b.Close())
	declined := a.Stats().Declined + b.Stats().Declined
	if handled := a.Stats().MessagesIn + b.Stats().MessagesIn - declined; handled != 150 || declined > 1500 {
		t.Errorf("%d handled, %d declined, want 150 and at most 1500", handled, declined)
	}
}

// Other SP programs, a RequestConn and the clients of a bridge receive only replies, never notices.
func TestOtherPeersAreNeverDeclined(t *testing.T) {
	release := make(chan struct{})
	rep := newReplier(t, func(_ context.Context, in sp.Inbound) []byte {
		<-release
		if string(in.Body) == "poison" {
			panic("poison")
		}
		return in.Body
	}, sp.Config{Handling: 1})
	raw := dialRaw(t, rep.URL(), protoReq)
	raw.send(append(request(1<<30, "poison"), request(1<<30+1, "x")...))
	sock := stock(t, req.NewSocket)
	must(t, sock.Dial(rep.URL()), sock.Send([]byte("x")))
	bridge, err := sp.NewBridge("rep", quiet(sp.Config{}))
	must(t, err)
	defer bridge.Close()
	front, err := bridge.Front.Listen(anyPort)
	bridged, conn := openRequester(t, sp.Config{}), newRequester(t, rep.URL(), sp.Config{})
	must(t, err, bridge.Back.Dial(rep.URL()), bridged.Dial(front))
	var peers sync.WaitGroup
	for _, reply := range []func() ([]byte, error){
		sock.Recv,
		func() ([]byte, error) { b, err := raw.recv(); return b[min(4, len(b)):], err },
		func() ([]byte, error) { return conn.Request(t.Context(), []byte("x")) },
		func() ([]byte, error) { return bridged.Request(t.Context(), []byte("x")) },
	} {
		peers.Go(func() {
			if b, err := reply(); err != nil || string(b) != "x" {
				t.Errorf("got %q, %v, want \"x\"", b, err)
			}
		})
	}
	testwait.For(t, "all requests wait", func() bool { return rep.Stats().Handling == 5 })
	close(release)
	peers.Wait()
	must(t, rep.Close())
	if st := rep.Stats(); st.MessagesOut != 4 || st.Declined != 0 {
		t.Errorf("stats = %+v, want MessagesOut 4 and Declined 0", st)
	}
}

func TestResentRequestKeepsQueuePosition(t *testing.T) {
	simulate(t, func(t *testing.T) {
		cfg := quiet(sp.Config{InFlight: 1})
		first := newReplier(t, func(ctx context.Context, _ sp.Inbound) []byte { <-ctx.Done(); return nil }, cfg)
		r := requesterOf(t, cfg, first)
		for _, job := range []byte("01234") {
			go r.Request(t.Context(), []byte{job}, sp.Idempotent())
			time.Sleep(time.Second)
		}
		must(t, first.Close())
		time.Sleep(time.Second)
		order := make(chan byte, 5)
		must(t, r.Dial(newReplier(t, func(_ context.Context, in sp.Inbound) []byte { order <- in.Body[0]; return in.Body }, cfg).URL()))
		if got := string([]byte{<-order, <-order, <-order, <-order, <-order}); got != "01234" {
			t.Errorf("order = %q, want \"01234\"", got)
		}
	})
}

func TestPoisonRequestKillsAtMostTwoProviders(t *testing.T) {
	simulate(t, func(t *testing.T) {
		cfg := quiet(sp.Config{})
		var ended atomic.Int32
		workers := make([]*sp.Replier, 6)
		for i := range workers {
			workers[i] = newReplier(t, func(context.Context, sp.Inbound) []byte {
				ended.Add(1)
				go workers[i].Close()
				return nil
			}, cfg)
		}
		_, err := requesterOf(t, cfg, workers...).Request(within(t, soon), nil, sp.Idempotent())
		if ended.Load() != 2 || !errors.Is(err, sp.ErrConnectionLost) || errors.Is(err, sp.ErrNotSent) {
			t.Errorf("%d providers closed, error %v, want 2 and ErrConnectionLost", ended.Load(), err)
		}
		_, err = requesterOf(t, cfg, workers[2:]...).Request(within(t, soon), nil, sp.Resend(2))
		if ended.Load() != 5 {
			t.Errorf("with Resend(2): %d providers closed in total, want 5; error %v", ended.Load(), err)
		}
	})
}

func TestPanicsAreRecovered(t *testing.T) {
	second := func(_ context.Context, in sp.Inbound) []byte { return []byte{in.Body[1]} }
	for handling := range 2 { // on the reading goroutine, and on a separate one
		log, text := logged()
		rep := newReplier(t, second, sp.Config{Handling: handling, Logger: log})
		r := requesterOf(t, sp.Config{}, rep)
		if _, err := r.Request(within(t, soon), []byte("x"), sp.Idempotent()); !errors.Is(err, sp.ErrPanicked) || errors.Is(err, sp.ErrNotSent) {
			t.Error(err)
		}
		if reply, err := r.Request(within(t, soon), []byte("xy")); err != nil || string(reply) != "y" {
			t.Errorf("request after the panic: got %q, %v, want \"y\"", reply, err)
		}
		if rep.Stats().Panics != 1 || !strings.Contains(text(), "out of range") || !strings.Contains(text(), t.Name()) {
			t.Errorf("want Panics 1 and a logged stack trace; stats = %+v\n%s", rep.Stats(), text())
		}
	}

	got := make(chan []byte, 1)
	pull := newPuller(t, func(ctx context.Context, in sp.Inbound) { got <- second(ctx, in) }, sp.Config{})
	dialRaw(t, pull.URL(), protoPush).send(append(frame([]byte("x")), frame([]byte("xy"))...))
	if b := <-got; string(b) != "y" || pull.Stats().Panics != 1 {
		t.Errorf("got %q, stats = %+v, want \"y\" and Panics 1", b, pull.Stats())
	}

	rep := newReplier(t, echo, sp.Config{Identify: func(_ context.Context, c sp.ConnInfo) (string, error) { return c.TLS.ServerName, nil }})
	if _, err := sp.DialRequestConn(within(t, soon), rep.URL(), sp.Config{}); err == nil || rep.Stats().Panics != 1 {
		t.Errorf("panic in Identify: got %v, stats = %+v, want an error and Panics 1", err, rep.Stats())
	}
}
