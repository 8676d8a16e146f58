package sp_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/sp"
)

// A provider's graceful shutdown fails no request, even without resending.
func TestProviderShutdownFailsNoRequests(t *testing.T) {
	dir := newDirectory("here")
	open := func(node string) *sp.Replier {
		r := openReplier(t, sp.Config{})
		if _, err := r.Offer(memberOf(dir, node), "shout"); err != nil {
			t.Fatal(err)
		}
		return r
	}
	providers, names := []*sp.Replier{open("a"), open("b")}, []string{"a", "b"}
	r, err := sp.FollowRequester(dir, "shout", quiet(sp.Config{}))
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	connected(t, r.Socket, 2)
	var asked atomic.Int64
	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	for g := range 4 {
		wg.Go(func() {
			for ctx.Err() == nil {
				if _, err := r.Request(within(t, soon), fmt.Append(nil, g)); err != nil {
					t.Error(err)
					return
				}
				asked.Add(1)
			}
		})
	}
	for i := range 10 {
		before := asked.Load()
		testwait.For(t, "there is load", func() bool { return asked.Load() > before+20 })
		if err := providers[i%2].Shutdown(within(t, soon)); err != nil {
			t.Fatal(err)
		}
		providers[i%2] = open(names[i%2])
		connected(t, r.Socket, 2)
	}
	cancel()
	wg.Wait()
}

// Peers that dialed the address do not see the name being withdrawn. They may delay Shutdown by at most half of its
// timeout.
func TestShutdownWithDirectPeerFreesPort(t *testing.T) {
	simulate(t, func(t *testing.T) {
		r := openReplier(t, sp.Config{})
		url, err := r.Offer(newDirectory("here"), "shout")
		if err != nil {
			t.Fatal(err)
		}
		_ = newRequester(t, url, sp.Config{})
		connected(t, r.Socket, 1)
		err = r.Shutdown(within(t, 500*time.Millisecond))
		if err != nil && !errors.Is(err, context.DeadlineExceeded) {
			t.Fatal(err)
		}
		if _, err := newReplierAt(url); err != nil {
			t.Errorf("the port is not free: %v", err)
		}
	})
}

func newReplierAt(url string) (string, error) {
	r, err := sp.NewReplier(upper, quiet(sp.Config{}))
	if err != nil {
		return "", err
	}
	defer r.Close()
	return r.Listen(url)
}

// A listening Requester gets its pending replies during Shutdown, and a listening Pusher's messages are handled.
func TestShutdownOfListeningRequesterAndPusher(t *testing.T) {
	simulate(t, func(t *testing.T) {
		dir := newDirectory("here")
		asker := openRequester(t, sp.Config{})
		pusher := openPusher(t, sp.Config{})
		for _, s := range []*sp.Socket{asker.Socket, pusher.Socket} {
			if _, err := s.Offer(dir, "work"); err != nil {
				t.Fatal(err)
			}
		}
		begun, goOn := make(chan struct{}, 2), make(chan struct{})
		var handled atomic.Int64
		rep, err := sp.NewReplier(func(_ context.Context, in sp.Inbound) []byte {
			begun <- struct{}{}
			<-goOn
			return in.Body
		}, quiet(sp.Config{}))
		if err != nil {
			t.Fatal(err)
		}
		defer rep.Close()
		pull, err := sp.NewPuller(func(context.Context, sp.Inbound) {
			begun <- struct{}{}
			<-goOn
			handled.Add(1)
		}, quiet(sp.Config{}))
		if err != nil {
			t.Fatal(err)
		}
		defer pull.Close()
		for _, s := range []*sp.Socket{rep.Socket, pull.Socket} {
			if err := s.Follow(dir, "work"); err != nil {
				t.Fatal(err)
			}
		}
		var wg sync.WaitGroup
		wg.Go(func() {
			if _, err := asker.Request(within(t, soon), []byte("x")); err != nil {
				t.Error(err)
			}
		})
		if err := pusher.Send(within(t, soon), []byte("x")); err != nil {
			t.Fatal(err)
		}
		<-begun
		<-begun
		for _, shutdown := range []func(context.Context) error{asker.Shutdown, pusher.Shutdown} {
			wg.Go(func() {
				if err := shutdown(within(t, soon)); err != nil {
					t.Error(err)
				}
			})
		}
		testwait.For(t, "both followers drop their peers", func() bool { return len(rep.Peers())+len(pull.Peers()) == 0 })
		time.Sleep(20 * time.Millisecond) // a premature close would be noticed by now
		close(goOn)
		wg.Wait()
		if handled.Load() != 1 {
			t.Error("the message was not handled")
		}
	})
}

// startShortLivedClients starts n clients that repeatedly connect, send one request and disconnect, until a dial
// fails.
func startShortLivedClients(t *testing.T, n int, url string) (clients *sync.WaitGroup, asked *atomic.Int64) {
	clients, asked = new(sync.WaitGroup), new(atomic.Int64)
	for range n {
		clients.Go(func() {
			for {
				c, err := sp.DialRequestConn(within(t, soon), url, quiet(sp.Config{}))
				if err != nil {
					return // no request was sent
				}
				if _, err := c.Request(within(t, soon), []byte("x")); err != nil {
					t.Error(err)
				}
				asked.Add(1)
				_ = c.Close()
			}
		})
	}
	return clients, asked
}

// A client that connects just as the name is withdrawn still gets its reply.
func TestShutdownAnswersNewConnections(t *testing.T) {
	t.Parallel()
	for range rounds(100) {
		r := openReplier(t, sp.Config{})
		url, err := r.Offer(newDirectory("here"), "shout")
		if err != nil {
			t.Fatal(err)
		}
		clients, asked := startShortLivedClients(t, 2, url)
		testwait.For(t, "clients are being served", func() bool { return asked.Load() > 10 })
		if err := r.Shutdown(within(t, soon)); err != nil {
			t.Error(err)
		}
		clients.Wait()
	}
}

// Every client that connects gets its reply, even though the replier closes as soon as it has no connections.
func TestStopListening(t *testing.T) {
	t.Parallel()
	for range rounds(20) {
		r, err := sp.ListenReplier("tcp://127.0.0.1:0", upper, quiet(sp.Config{}))
		if err != nil {
			t.Fatal(err)
		}
		clients, asked := startShortLivedClients(t, 8, r.URL())
		testwait.For(t, "clients are being served", func() bool { return asked.Load() > 50 })
		first, err := sp.DialRequestConn(within(t, soon), r.URL(), quiet(sp.Config{}))
		if err != nil {
			t.Fatal(err)
		}
		sp.StopListening(r.Socket)
		if _, err := first.Request(within(t, soon), []byte("x")); err != nil {
			t.Errorf("request on an existing connection: %v", err)
		}
		if late, err := sp.DialRequestConn(within(t, soon), r.URL(), quiet(sp.Config{})); err == nil {
			t.Error("a dial succeeded after StopListening")
			_ = late.Close()
		}
		_ = first.Close()
		testwait.For(t, "they are gone", func() bool { s := r.Stats(); return s.Pipes+s.Pending == 0 })
		_ = r.Close()
		clients.Wait()
	}
}
