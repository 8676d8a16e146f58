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

// neighbour is another node's directory.
type neighbour struct {
	*directory
	node string
}

func (n neighbour) Advertise(service, endpoint string) error {
	n.set(n.node, service, "tcp://127.0.0.1"+endpoint)
	return nil
}

func (n neighbour) Withdraw(service string) error {
	n.set(n.node, service, "")
	return nil
}

// A provider that ends in good order costs nobody a request, be it one that must not be
// sent twice.
func TestProviderShutdownFailsNoRequests(t *testing.T) {
	dir := newDirectory("here")
	open := func(node string) *sp.Replier {
		r := openReplier(t, sp.Config{})
		if _, err := r.Offer(neighbour{dir, node}, "shout"); err != nil {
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

// Those who do not follow the name do not hear of it, and hold up the end for no more
// than half of the time that there is.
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

// A requester to whom its repliers have connected gets the replies that it waits for at
// its end, and a pusher has its messages handled.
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
		time.Sleep(20 * time.Millisecond) // too early an end would be heard of now
		close(goOn)
		wg.Wait()
		if handled.Load() != 1 {
			t.Error("the message was not handled")
		}
	})
}

// startShortLivedClients has n clients connect, ask once and leave, until nobody lets them in.
func startShortLivedClients(t *testing.T, n int, url string) (clients *sync.WaitGroup, asked *atomic.Int64) {
	clients, asked = new(sync.WaitGroup), new(atomic.Int64)
	for range n {
		clients.Go(func() {
			for {
				c, err := sp.DialRequestConn(within(t, soon), url, quiet(sp.Config{}))
				if err != nil {
					return // it has nothing to lose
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

// Who has just come when an offer ends is answered, too.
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

// Clients come all the time, each with one request. Whoever gets a connection gets its reply, though the
// replier ends as soon as it has none.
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
		r.StopListening()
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
