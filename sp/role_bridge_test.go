package sp_test

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"go.nanomsg.org/mangos/v3"
	"go.nanomsg.org/mangos/v3/protocol/bus"
	"go.nanomsg.org/mangos/v3/protocol/pair"
	"go.nanomsg.org/mangos/v3/protocol/pair1"
	"go.nanomsg.org/mangos/v3/protocol/pub"
	"go.nanomsg.org/mangos/v3/protocol/pull"
	"go.nanomsg.org/mangos/v3/protocol/push"
	"go.nanomsg.org/mangos/v3/protocol/rep"
	"go.nanomsg.org/mangos/v3/protocol/req"
	"go.nanomsg.org/mangos/v3/protocol/respondent"
	"go.nanomsg.org/mangos/v3/protocol/star"
	"go.nanomsg.org/mangos/v3/protocol/sub"
	"go.nanomsg.org/mangos/v3/protocol/surveyor"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/sp"
)

func newBridge(t *testing.T, role string) *sp.Bridge {
	t.Helper()
	b, err := sp.NewBridge(role, quiet(sp.Config{}))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = b.Close() })
	return b
}

func bind(t *testing.T, s *sp.Socket) string {
	t.Helper()
	url, err := s.Listen(anyPort)
	if err != nil {
		t.Fatal(err)
	}
	return url
}

func dialStock(t *testing.T, s mangos.Socket, url string) {
	t.Helper()
	if err := s.Dial(url); err != nil {
		t.Fatal(err)
	}
}

func connected(t *testing.T, s *sp.Socket, n int) {
	t.Helper()
	if err := s.WaitConnected(within(t, soon), n); err != nil {
		t.Fatal(err)
	}
}

// bridged connects two stock sockets through a bridge. The client dials the front, and the back dials the server.
func bridged(t *testing.T, role string, front, back func() (mangos.Socket, error)) (b *sp.Bridge, client, server mangos.Socket) {
	t.Helper()
	b = newBridge(t, role)
	client, server = stock(t, front), stock(t, back)
	clientIs, serverIs := attached(client), attached(server)
	if err := b.Back.Dial(listenStock(t, server)); err != nil {
		t.Fatal(err)
	}
	connected(t, b.Back, 1)
	dialStock(t, client, bind(t, b.Front))
	connected(t, b.Front, 1)
	testwait.Receive(t, "the client is connected", clientIs)
	testwait.Receive(t, "the server is connected", serverIs)
	return b, client, server
}

func sendAndExpect(t *testing.T, from, to mangos.Socket, body string) {
	t.Helper()
	if err := from.Send([]byte(body)); err != nil {
		t.Fatal(err)
	}
	got, err := to.Recv()
	if err != nil || string(got) != body {
		t.Fatalf("got %.20q, %v, want %.20q", got, err, body)
	}
}

func TestBridge(t *testing.T) {
	big := strings.Repeat("x", 1<<19) // stock sockets accept 1 MiB, including headers
	for _, tt := range []struct {
		role        string
		front, back func() (mangos.Socket, error)
		there, here bool
	}{
		{"rep", req.NewSocket, rep.NewSocket, true, true},
		{"respondent", surveyor.NewSocket, respondent.NewSocket, true, true},
		{"pull", push.NewSocket, pull.NewSocket, true, false},
		{"push", pull.NewSocket, push.NewSocket, false, true},
		{"pub", sub.NewSocket, pub.NewSocket, false, true},
		{"sub", pub.NewSocket, sub.NewSocket, true, false},
		{"pair", pair.NewSocket, pair.NewSocket, true, true},
		{"pair1", pair1.NewSocket, pair1.NewSocket, true, true},
		{"bus", bus.NewSocket, bus.NewSocket, true, true},
		{"star", star.NewSocket, star.NewSocket, true, true},
	} {
		t.Run(tt.role, func(t *testing.T) {
			_, client, server := bridged(t, tt.role, tt.front, tt.back)
			for _, s := range []mangos.Socket{client, server} {
				_ = s.SetOption(mangos.OptionSubscribe, "")
			}
			for _, body := range []string{"", "hello", big} {
				if tt.there {
					sendAndExpect(t, client, server, body)
				}
				if tt.here {
					sendAndExpect(t, server, client, body)
				}
			}
		})
	}
}

// Requests go to the servers round-robin, and each reply returns to the right client.
func TestBridgeBalancesRequests(t *testing.T) {
	b := newBridge(t, "rep")
	for i := range 3 {
		if err := b.Back.Dial(newReplier(t, func(_ context.Context, in sp.Inbound) []byte {
			return fmt.Appendf(nil, "%s from %d", in.Body, i)
		}, sp.Config{}).URL()); err != nil {
			t.Fatal(err)
		}
	}
	connected(t, b.Back, 3)
	front := bind(t, b.Front)
	seen := make(map[string]int)
	for c := range 4 {
		r := newRequester(t, front, sp.Config{})
		for i := range 30 {
			ask := fmt.Sprintf("%d of %d", i, c)
			got, err := r.Request(within(t, soon), []byte(ask))
			question, server, _ := strings.Cut(string(got), " from ")
			if err != nil || question != ask {
				t.Fatalf("got %q, %v, want a reply to %q", got, err, ask)
			}
			seen[server]++
		}
	}
	if len(seen) != 3 || seen["0"] != 40 || seen["1"] != 40 || seen["2"] != 40 {
		t.Fatalf("requests per server = %v, want 40 for each of 3", seen)
	}
}

// A request waits in the bridge until a server appears, and the bridge follows the name to a new server.
func TestBridgeByName(t *testing.T) {
	dir := newDirectory("here")
	b := newBridge(t, "rep")
	if err := b.Back.Follow(dir, "shout"); err != nil {
		t.Fatal(err)
	}
	r := newRequester(t, bind(t, b.Front), sp.Config{})
	got := make(chan string)
	go func() {
		reply, err := r.Request(within(t, soon), []byte("hello"))
		got <- fmt.Sprint(string(reply), err)
	}()
	testwait.For(t, "the request is there", func() bool { return b.Front.Stats().MessagesIn > 0 || r.InFlight() > 0 })
	one, two := newReplier(t, upper, sp.Config{}), newReplier(t, upper, sp.Config{})
	dir.set("a", "shout/rep", one.URL())
	if s := <-got; s != "HELLO<nil>" {
		t.Fatalf("got %q, want \"HELLO<nil>\"", s)
	}
	dir.kill("a")
	dir.set("b", "shout/rep", two.URL())
	testwait.For(t, "the bridge connects to b", func() bool {
		p := b.Back.Peers()
		return len(p) == 1 && p[0].Node == "b" && p[0].Connected
	})
	if reply, err := r.Request(within(t, soon), []byte("again")); err != nil || string(reply) != "AGAIN" {
		t.Fatalf("got %q, %v, want \"AGAIN\"", reply, err)
	}
}

func TestBridgeLoopStopsAtHopLimit(t *testing.T) {
	for _, tt := range []struct {
		role string
		open func() (mangos.Socket, error)
	}{
		{"rep", req.NewSocket}, {"respondent", surveyor.NewSocket}, {"pair1", pair1.NewSocket}, {"star", star.NewSocket},
	} {
		t.Run(tt.role, func(t *testing.T) {
			b := newBridge(t, tt.role)
			url := bind(t, b.Front)
			if err := b.Back.Dial(url); err != nil {
				t.Fatal(err)
			}
			connected(t, b.Back, 1)
			s := stock(t, tt.open)
			if err := s.SetOption(mangos.OptionRetryTime, time.Duration(0)); err != nil && tt.role == "rep" {
				t.Fatal(err)
			}
			dialStock(t, s, url)
			connected(t, b.Front, 2)
			if err := s.Send([]byte("round and round")); err != nil {
				t.Fatal(err)
			}
			testwait.For(t, "it is dropped", func() bool { return b.Front.Stats().Dropped+b.Back.Stats().Dropped > 0 })
			quietly := func() uint64 { return b.Front.Stats().MessagesIn + b.Back.Stats().MessagesIn }
			var before uint64
			testwait.For(t, "no more messages circulate", func() bool {
				now := quietly()
				same := now == before
				before = now
				return same
			})
			if n := quietly(); n > 100 {
				t.Fatalf("the bridge received %d messages, want at most 100", n)
			}
		})
	}
}

func TestBridgeDropsRepliesForNonReadingClient(t *testing.T) {
	b, err := sp.NewBridge("rep", quiet(sp.Config{QueueBytes: 64 << 10}))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = b.Close() })
	reply := bytes.Repeat([]byte("x"), 32<<10)
	server := newReplier(t, func(context.Context, sp.Inbound) []byte { return reply }, sp.Config{})
	if err := b.Back.Dial(server.URL()); err != nil {
		t.Fatal(err)
	}
	connected(t, b.Back, 1)
	front := bind(t, b.Front)
	deaf := dialRaw(t, front, protoReq)
	for i := range uint32(1000) {
		deaf.send(frame(request(i, "?")))
	}
	good := newRequester(t, front, sp.Config{})
	testwait.For(t, "replies are dropped", func() bool {
		if got, err := good.Request(within(t, soon), []byte("!")); err != nil || len(got) != len(reply) {
			t.Fatalf("got %d bytes, %v, want %d bytes", len(got), err, len(reply))
		}
		return b.Back.Stats().Dropped > 0
	})
}

// A bridge drops and counts malformed messages, and NewBridge rejects bad arguments.
func TestBridgeGarbage(t *testing.T) {
	b, _, _ := bridged(t, "rep", req.NewSocket, rep.NewSocket)
	front := bind(t, b.Front)
	c := dialRaw(t, front, protoReq)
	c.send(frame([]byte{1, 2, 3}))
	c.send(frame(nil))
	c.send(frame(slices.Repeat([]byte{0, 0, 0, 1}, 9)))
	testwait.For(t, "all is dropped", func() bool { return b.Front.Stats().Dropped == 3 })
	if _, err := sp.NewBridge("nonsense", sp.Config{}); err == nil {
		t.Error("NewBridge accepted an unknown role")
	}
	if _, err := sp.NewBridge("rep", sp.Config{MaxMessage: -1}); err == nil {
		t.Error("NewBridge accepted an invalid Config")
	}
}

// A puller that does not read must not block the other puller or Close.
func TestBridgeSkipsNonReadingPuller(t *testing.T) {
	simulate(t, func(t *testing.T) {
		b, err := sp.NewBridge("pull", quiet(sp.Config{QueueBytes: 32 << 10}))
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = b.Close() })
		const size, total = 8 << 10, 600
		var stuck, read atomic.Int32
		end := make(chan struct{})
		for _, handle := range []func(context.Context, sp.Inbound){
			func(ctx context.Context, _ sp.Inbound) {
				stuck.Add(1)
				<-end
			},
			func(context.Context, sp.Inbound) {
				if read.Add(1)%10 == 0 {
					time.Sleep(time.Millisecond) // slower than the sender
				}
			},
		} {
			pull, err := sp.ListenPuller(anyPort, handle, quiet(sp.Config{}))
			if err != nil {
				t.Fatal(err)
			}
			t.Cleanup(func() { _ = pull.Close() })
			if err := b.Back.Dial(pull.URL()); err != nil {
				t.Fatal(err)
			}
		}
		defer close(end)
		connected(t, b.Back, 2)
		push, err := sp.DialPushConn(within(t, soon), bind(t, b.Front), quiet(sp.Config{}))
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = push.Close() })
		for range total {
			if err := push.Send(within(t, soon), make([]byte, size)); err != nil {
				t.Fatal(err)
			}
		}
		testwait.For(t, "the reading puller gets most messages", func() bool {
			return stuck.Load() == 1 && b.Front.Stats().MessagesIn == total && b.Back.Stats().MessagesOut >= total/2 && read.Load() > total/2
		})
	})
}

// A server that shuts down gracefully still answers the requests that a bridge has forwarded to it.
func TestBridgeDeliversRepliesDuringServerShutdown(t *testing.T) {
	simulate(t, func(t *testing.T) {
		dir := newDirectory("here")
		asked, release := make(chan struct{}), make(chan struct{})
		r, err := sp.NewReplier(func(ctx context.Context, in sp.Inbound) []byte {
			close(asked)
			select {
			case <-release:
			case <-ctx.Done():
				return nil
			}
			return in.Body
		}, quiet(sp.Config{}))
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = r.Close() })
		if _, err := r.Offer(dir, "work"); err != nil {
			t.Fatal(err)
		}
		b := newBridge(t, "rep")
		if err := b.Back.Follow(dir, "work"); err != nil {
			t.Fatal(err)
		}
		connected(t, b.Back, 1)
		q := newRequester(t, bind(t, b.Front), sp.Config{})
		got := make(chan error)
		go func() {
			_, err := q.Request(within(t, soon), []byte("?"))
			got <- err
		}()
		<-asked
		ended := make(chan error)
		go func() { ended <- r.Shutdown(within(t, soon)) }()
		testwait.For(t, "the bridge stops using the server", func() bool { return len(b.Back.Peers()) == 0 })
		time.Sleep(2 * lingerTime) // long enough for an abandoned connection to close
		close(release)
		if err := <-got; err != nil {
			t.Error(err)
		}
		if err := <-ended; err != nil {
			t.Error(err)
		}
	})
}

// lingerTime is how long a graceful close waits for the peer.
const lingerTime = time.Second
