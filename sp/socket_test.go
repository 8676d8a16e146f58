package sp_test

import (
	"bytes"
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"go.nanomsg.org/mangos/v3"
	"go.nanomsg.org/mangos/v3/protocol/req"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/testutil/freeport"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/sp"
)

// An asker is a listening stock REQ socket.
type asker struct {
	mangos.Socket
	url string
}

func listenAsker(t *testing.T, url string) asker {
	t.Helper()
	s, err := req.NewSocket()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = s.Close() })
	if err := s.SetOption(mangos.OptionRecvDeadline, soon); err != nil {
		t.Fatal(err)
	}
	l, err := s.NewListener(url, nil)
	if err == nil {
		err = l.Listen()
	}
	if err != nil {
		t.Fatal(err)
	}
	return asker{s, l.Address()}
}

func (a asker) ask(t *testing.T, body, want string) {
	t.Helper()
	if err := a.Send([]byte(body)); err != nil {
		t.Fatal(err)
	}
	got, err := a.Recv()
	if err != nil || string(got) != want {
		t.Fatalf("got %q, %v, want %q", got, err, want)
	}
}

func upper(_ context.Context, in sp.Inbound) []byte { return bytes.ToUpper(in.Body) }

func openReplier(t *testing.T, cfg sp.Config) *sp.Replier {
	t.Helper()
	r, err := sp.NewReplier(upper, quiet(cfg))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = r.Close() })
	return r
}

// A dialing Replier retries until a listener appears, and reconnects after a disconnect.
func TestDial(t *testing.T) {
	t.Parallel()
	r := openReplier(t, sp.Config{})
	addr := freeport.Addr(t)
	url := "tcp://" + addr
	if err := r.Dial(url); err != nil {
		t.Fatal(err)
	}
	testwait.For(t, "an attempt has failed", func() bool { return r.Stats().DialFailures > 0 && r.Peers()[0].Err != nil })
	if p := r.Peers(); len(p) != 1 || p[0].Connected || p[0].Err == nil || p[0].URL != url {
		t.Fatalf("peers = %+v, want one disconnected peer with an error", p)
	}
	if err := r.WaitConnected(within(t, time.Millisecond), 1); !errors.Is(err, context.DeadlineExceeded) || !strings.Contains(err.Error(), "refused") {
		t.Fatal(err)
	}
	for range 3 {
		a := listenAsker(t, url)
		if err := r.WaitConnected(within(t, soon), 1); err != nil {
			t.Fatal(err)
		}
		a.ask(t, "hello", "HELLO")
		if p := r.Peers(); len(p) != 1 || !p[0].Connected || p[0].Remote.String() != addr {
			t.Fatalf("peers = %+v, want one connected to %s", p, addr)
		}
		_ = a.Close()
		testwait.For(t, "the connection is lost", func() bool { return r.Stats().Dialing == 1 })
	}
	if st := r.Stats(); st.Dialed != 3 {
		t.Fatalf("stats = %+v, want Dialed 3", st)
	}
}

// A socket can have several listeners and dialers at the same time.
func TestManyEndpoints(t *testing.T) {
	r := openReplier(t, sp.Config{})
	var askers []asker
	for range 3 {
		a := listenAsker(t, anyPort)
		if err := r.Dial(a.url); err != nil {
			t.Fatal(err)
		}
		askers = append(askers, a)
	}
	for range 3 {
		url, err := r.Listen(anyPort)
		if err != nil {
			t.Fatal(err)
		}
		got, err := newRequester(t, url, sp.Config{}).Request(within(t, soon), []byte("there"))
		if err != nil || string(got) != "THERE" {
			t.Fatalf("got %q, %v, want \"THERE\"", got, err)
		}
	}
	for _, a := range askers {
		a.ask(t, "here", "HERE")
	}
	if st := r.Stats(); st.Dialed != 3 || st.Accepted != 3 || st.Pipes != 6 {
		t.Fatalf("stats = %+v, want Dialed 3, Accepted 3 and Pipes 6", st)
	}
	if err := r.Shutdown(within(t, soon)); err != nil {
		t.Fatal(err)
	}
	if len(r.Peers()) != 3 || r.Stats().Pipes != 0 {
		t.Fatalf("peers after Shutdown = %+v, want 3 without connections", r.Peers())
	}
}

// A follower connects to exactly the providers of the name.
func TestFollow(t *testing.T) {
	dir := newDirectory("here")
	r := openReplier(t, sp.Config{})
	if err := r.Follow(dir, "work"); err != nil {
		t.Fatal(err)
	}
	if err := r.WaitConnected(within(t, time.Millisecond), 1); err == nil || !strings.Contains(err.Error(), "no node offers work/req") {
		t.Fatal(err)
	}
	nodes := func(want ...string) {
		t.Helper()
		testwait.For(t, "connected to "+strings.Join(want, " "), func() bool {
			var have []string
			for _, p := range r.Peers() {
				if p.Connected {
					have = append(have, p.Node)
				}
			}
			return strings.Join(have, " ") == strings.Join(want, " ")
		})
	}
	a, b := listenAsker(t, anyPort), listenAsker(t, anyPort)
	dir.set("a", "work/req", a.url)
	nodes("a")
	dir.set("b", "work/req", b.url)
	dir.set("c", "work/rep", b.url)
	dir.set("d", "rest/req", b.url)
	nodes("a", "b")
	a.ask(t, "one", "ONE")
	b.ask(t, "two", "TWO")

	moved := listenAsker(t, anyPort)
	dir.set("a", "work/req", moved.url)
	nodes("a", "b")
	moved.ask(t, "three", "THREE")
	dir.kill("b")
	nodes("a")
	dir.set("a", "work/req", "tls+tcp://127.0.0.1:1")
	testwait.For(t, "the only peer lacks TLS", func() bool {
		p := r.Peers()
		return len(p) == 1 && !p[0].Connected && p[0].Err != nil && strings.Contains(p[0].Err.Error(), "TLS")
	})
	_ = a.Close()     // otherwise its retired connection would linger
	_ = moved.Close() // also closes its connection immediately
	dir.set("a", "work/req", "")
	testwait.For(t, "nobody is left", func() bool { return len(r.Peers()) == 0 && r.Stats().Pipes == 0 })
}

// FollowNode connects only to the given node.
func TestFollowNode(t *testing.T) {
	dir := newDirectory("here")
	r := openReplier(t, sp.Config{})
	if err := r.FollowNode(dir, "b", "work"); err != nil {
		t.Fatal(err)
	}
	a, b := listenAsker(t, anyPort), listenAsker(t, anyPort)
	dir.set("a", "work/req", a.url)
	dir.set("b", "work/req", b.url)
	b.ask(t, "hello", "HELLO")
	if p := r.Peers(); len(p) != 1 || p[0].Node != "b" {
		t.Fatalf("peers = %+v, want only b", p)
	}
}

// An offer stays in the directory until the socket closes.
func TestOffer(t *testing.T) {
	dir := newDirectory("here")
	r := openReplier(t, sp.Config{})
	url, err := r.Offer(dir, "shout")
	if err != nil {
		t.Fatal(err)
	}
	where, err := dir.Lookup("here", "shout/rep")
	if err != nil || where.URL != url {
		t.Fatalf("Lookup = %v, %v, want %s", where, err, url)
	}
	got, err := newRequester(t, url, sp.Config{}).Request(within(t, soon), []byte("hello"))
	if err != nil || string(got) != "HELLO" {
		t.Fatalf("got %q, %v, want \"HELLO\"", got, err)
	}
	_ = r.Close()
	if where, err := dir.Lookup("here", "shout/rep"); err == nil {
		t.Fatalf("Lookup after Close = %v, want an error", where)
	}
}

func TestCloseKeepsAnotherSocketsOffer(t *testing.T) {
	dir := memberOf(newDirectory("here"), "here")
	former, latter := openReplier(t, sp.Config{}), openReplier(t, sp.Config{})
	for _, r := range []*sp.Replier{former, latter} {
		if _, err := r.Offer(dir, "shout"); err != nil {
			t.Fatal(err)
		}
	}
	_ = former.Close()
	if where, err := dir.Lookup("here", "shout/rep"); err != nil || where.URL != latter.URL() {
		t.Errorf("Lookup = %v, %v, want %s", where, err, latter.URL())
	}
	_ = latter.Close()
	if where, err := dir.Lookup("here", "shout/rep"); err == nil {
		t.Errorf("Lookup after Close = %v, want an error", where)
	}
}

func TestSocketErrors(t *testing.T) {
	dir := newDirectory("here")
	r := openReplier(t, sp.Config{})
	if _, err := r.Listen("nonsense"); !isURLError(err) {
		t.Error(err)
	}
	if err := r.Dial("tcp://127.0.0.1:0"); !isURLError(err) {
		t.Error(err)
	}
	if _, ok := errors.AsType[*codec.NameError](r.Follow(dir, "no such/name")); !ok {
		t.Error("Follow of an invalid name returned no NameError")
	}
	if _, err := r.Offer(dir, ""); err == nil {
		t.Error("Offer accepted an empty name")
	}
	_ = r.Close()
	for what, err := range map[string]error{
		"Dial": r.Dial("tcp://127.0.0.1:1"), "Follow": r.Follow(dir, "name"),
		"Listen": second(r.Listen(anyPort)), "Offer": second(r.Offer(dir, "name")),
		"WaitConnected": r.WaitConnected(context.Background(), 1),
	} {
		if !errors.Is(err, sp.ErrClosed) {
			t.Errorf("%s on a closed socket = %v, want ErrClosed", what, err)
		}
	}
}

func second(_ string, err error) error { return err }

func isURLError(err error) bool {
	_, ok := errors.AsType[*sp.URLError](err)
	return ok
}
