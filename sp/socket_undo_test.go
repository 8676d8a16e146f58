package sp_test

import (
	"context"
	"errors"
	"io"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/sp"
)

// made returns a function that checks a constructor's result and closes it after the test.
func made[S io.Closer](s S, err error) func(*testing.T) S {
	return func(t *testing.T) S {
		t.Helper()
		must(t, err)
		t.Cleanup(func() { _ = s.Close() })
		return s
	}
}

func wantErr(t *testing.T, got, want error) {
	t.Helper()
	if !errors.Is(got, want) {
		t.Fatalf("got %v, want %v", got, want)
	}
}

// Hangup, Unfollow and Withdraw let a running request finish, and then close the connection permanently.
func TestRemovingEndpointFinishesRequests(t *testing.T) {
	for _, method := range []string{"Hangup", "Hangup by the replier", "Unfollow", "Withdraw"} {
		t.Run(method, simulated(func(t *testing.T) {
			dir := newDirectory("a")
			rep := made(sp.NewReplier(func(_ context.Context, in sp.Inbound) []byte {
				time.Sleep(2 * time.Second)
				return in.Body
			}, quiet(sp.Config{})))(t)
			req := made(sp.NewRequester(quiet(sp.Config{})))(t)
			url, err := rep.Offer(dir, "work")
			must(t, err)
			var undo func() error
			switch method {
			case "Hangup":
				err, undo = req.Dial(url), func() error { return req.Hangup(url) }
			case "Hangup by the replier":
				url, _ = req.Listen(anyPort)
				err, undo = rep.Dial(url), func() error { return rep.Hangup(url) }
			case "Unfollow":
				err, undo = req.Follow(dir, "work"), func() error { return req.Unfollow("work") }
			case "Withdraw":
				err, undo = req.Follow(dir, "work"), func() error { return rep.Withdraw("work") }
			}
			must(t, err)
			undone := make(chan error, 1)
			time.AfterFunc(time.Second, func() { undone <- undo() })
			_, err = req.Request(within(t, time.Minute), []byte("x"))
			must(t, errors.Join(err, <-undone))
			if method == "Unfollow" {
				dir.set("b", "work/rep", url)
			}
			time.Sleep(2 * time.Second)
			_, err = req.Request(within(t, time.Minute), []byte("x"))
			wantErr(t, err, sp.ErrNotSent)
			if left := append(req.Peers(), rep.Peers()...); len(left) > 0 {
				t.Errorf("peers = %+v, want none", left)
			}
			wantErr(t, undo(), sp.ErrNoEndpoint)
			_, _ = req.Close(), rep.Close()
			wantErr(t, undo(), sp.ErrClosed)
		}))
	}
}

func TestHangupLosesNoPush(t *testing.T) {
	for _, pullerDials := range []bool{false, true} {
		simulate(t, func(t *testing.T) {
			var handled atomic.Int32
			pull := made(sp.NewPuller(func(context.Context, sp.Inbound) {
				time.Sleep(10 * time.Millisecond)
				handled.Add(1)
			}, quiet(sp.Config{})))(t)
			push := made(sp.NewPusher(quiet(sp.Config{})))(t)
			dialer, listener := push.Socket, pull.Socket
			if pullerDials {
				dialer, listener = listener, dialer
			}
			url, _ := listener.Listen(anyPort)
			must(t, errors.Join(dialer.Dial(url), dialer.WaitConnected(t.Context(), 1)))
			for range 200 {
				must(t, push.Send(t.Context(), make([]byte, 4000)))
			}
			must(t, dialer.Hangup(url))
			time.Sleep(5 * time.Second)
			if st := push.Stats(); int(handled.Load())+st.Unsent != 200 || st.Pipes != 0 {
				t.Errorf("%d handled, stats = %+v, want handled + Unsent = 200 and Pipes 0", handled.Load(), st)
			}
		})
	}
}

func TestUnlisten(t *testing.T) {
	simulate(t, func(t *testing.T) {
		rep := newReplier(t, echo, sp.Config{})
		url := rep.URL()
		req := newRequester(t, url, sp.Config{})
		synctest.Wait()
		must(t, rep.Unlisten(url))
		wantErr(t, rep.Unlisten(url), sp.ErrNoEndpoint)
		if _, err := netDial(strings.TrimPrefix(url, "tcp://")); err == nil || rep.URL() != "" {
			t.Error("the socket still listens after Unlisten")
		}
		_, err := req.Request(t.Context(), []byte("x"))
		must(t, err)
		if _, err := rep.Listen(url); err != nil || rep.Stats().Pipes != 1 {
			t.Errorf("Listen = %v, stats = %+v, want nil and Pipes 1", err, rep.Stats())
		}
	})
}
