package sp_test

import (
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"go.nanomsg.org/mangos/v3"
	"go.nanomsg.org/mangos/v3/protocol/bus"
	"go.nanomsg.org/mangos/v3/protocol/pair"
	"go.nanomsg.org/mangos/v3/protocol/pub"
	"go.nanomsg.org/mangos/v3/protocol/pull"
	"go.nanomsg.org/mangos/v3/protocol/push"
	"go.nanomsg.org/mangos/v3/protocol/rep"
	"go.nanomsg.org/mangos/v3/protocol/req"
	"go.nanomsg.org/mangos/v3/protocol/sub"

	"github.com/parley-mesh/parley/internal/testutil/freeport"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/sp"
)

// reconnectDelay is the reconnect interval of test sockets.
const reconnectDelay = 5 * time.Millisecond

// For every role, one socket offers a name and its counterpart follows the name.
func TestNamesPatterns(t *testing.T) {
	for _, r := range roles {
		t.Run(r.name, func(t *testing.T) {
			t.Parallel()
			w := newFakeCluster(t)
			text := []byte(strings.Repeat("named ", 30_000))
			offers, follows := newActor(t, r, text, text), newActor(t, roleNamed(r.peer), text, text)
			w.node("here").follow(follows.sock, "thing")
			w.node("there").listen(offers.sock, "thing")
			meet(offers, follows)
		})
	}
}

// A socket stays connected to exactly the current providers of a name.
func TestNamesFollow(t *testing.T) {
	w := newFakeCluster(t)
	s := stock(t, sub.NewSocket)
	_ = s.SetOption(mangos.OptionSubscribe, "")
	leads := watchPipes(s)
	here := w.node("here")
	here.follow(s, "prices")

	a, b := w.node("a"), w.node("b")
	pubA, pubB := stock(t, pub.NewSocket), stock(t, pub.NewSocket)
	la := a.listen(pubA, "prices")
	testwait.For(t, "a is connected", leads.connectedTo("a"))
	b.listen(pubB, "prices")
	testwait.For(t, "b is connected", leads.connectedTo("a", "b"))
	reaches(t, pubA, s, "from a")
	reaches(t, pubB, s, "from b")

	_ = la.Close()
	testwait.For(t, "a is disconnected after withdrawing", leads.connectedTo("b"))
	a.listen(pubA, "prices")
	testwait.For(t, "a is connected at its new address", leads.connectedTo("a", "b"))

	at, err := here.Lookup("b", "prices/pub")
	if err != nil {
		t.Fatal(err)
	}
	w.set("b", "prices/pub", "", 0)
	testwait.For(t, "b is disconnected after leaving the directory", leads.connectedTo("a"))
	w.set("b", "prices/pub", at.URL, at.Instance)
	testwait.For(t, "b is reconnected", leads.connectedTo("a", "b"))
	reaches(t, pubB, s, "from b again")

	_ = pubB.Close()
	testwait.For(t, "b is disconnected after closing", leads.connectedTo("a"))
	w.set("b", "prices/pub", "tcp://"+freeport.Addr(t), at.Instance)
	pubC := stock(t, pub.NewSocket)
	w.node("b").listen(pubC, "prices") // a new instance of b
	testwait.For(t, "the new instance of b is connected", leads.connectedTo("a", "b"))
}

// reaches sends text repeatedly until it is received. Messages sent before the connection is attached are lost.
func reaches(t *testing.T, from, to mangos.Socket, text string) {
	t.Helper()
	heard := make(chan struct{})
	var saying sync.WaitGroup
	saying.Go(func() {
		for !isClosed(heard) {
			if err := from.Send([]byte(text)); err != nil {
				t.Error(err)
				return
			}
			time.Sleep(reconnectDelay)
		}
	})
	defer saying.Wait()
	defer close(heard)
	for {
		m, err := to.Recv()
		if err != nil {
			t.Fatal(err)
		}
		if string(m) == text {
			return
		}
	}
}

// A lost connection is redialed while the directory still lists its provider.
func TestNamesReconnect(t *testing.T) {
	w := newFakeCluster(t)
	ln := listenRaw(t)
	w.set("a", "jobs/push", ln.url(), 1)
	s := stock(t, pull.NewSocket)
	leads := watchPipes(s)
	w.node("here").follow(s, "jobs")
	for range 5 {
		c := ln.accept(protoPush)
		testwait.For(t, "it is connected", leads.connectedTo("a"))
		c.send(frame([]byte("x")))
		if m, err := s.Recv(); err != nil || string(m) != "x" {
			t.Fatalf("got %q, %v, want \"x\"", m, err)
		}
		_ = c.Close()
	}
}

func TestNamesDialOfOneNodeUsesOnlyThatNode(t *testing.T) {
	w := newFakeCluster(t)
	var nodes []*fakeNode
	for i := range 3 {
		c := w.node(fmt.Sprintf("node%d", i))
		nodes = append(nodes, c)
		r := stock(t, rep.NewSocket)
		c.listen(r, "resize")
		go answer(r, c.name)
	}
	q := stock(t, req.NewSocket)
	leads := watchPipes(q)
	nodes[0].dial(q, "node1/resize")
	for range 10 {
		if got := ask(t, q); got != "node1" {
			t.Fatalf("%s answered, want node1", got)
		}
	}
	if !leads.connectedTo("node1")() {
		t.Error("the socket is not connected to node1 alone")
	}
	own := newReplier(t, echo, sp.Config{})
	w.set("node2", "rep/rep", own.URL(), 7)
	q2 := stock(t, req.NewSocket)
	nodes[0].dial(q2, "node2/rep")
	if got := ask(t, q2); got != "?" {
		t.Errorf("a node's plain endpoint: got %q, want \"?\"", got)
	}
}

// answer replies to every request with name until the socket is closed.
func answer(r mangos.Socket, name string) {
	for {
		m, err := r.RecvMsg()
		if errors.Is(err, mangos.ErrRecvTimeout) {
			continue
		}
		if err != nil {
			return
		}
		m.Body = append(m.Body[:0], name...)
		_ = r.SendMsg(m)
	}
}

func ask(t *testing.T, q mangos.Socket) string {
	t.Helper()
	if err := q.Send([]byte("?")); err != nil {
		t.Fatal(err)
	}
	m, err := q.Recv()
	if err != nil {
		t.Fatal(err)
	}
	return string(m)
}

func TestNamesPushReachesAllProviders(t *testing.T) {
	w := newFakeCluster(t)
	const n = 4
	got := make(chan string)
	for i := range n {
		c := w.node(fmt.Sprintf("node%d", i))
		p := stock(t, pull.NewSocket)
		c.listen(p, "jobs")
		go collectNamed(p, func(string) { got <- c.name })
	}
	s := stock(t, push.NewSocket)
	leads := watchPipes(s)
	w.node("here").dial(s, "jobs")
	testwait.For(t, "all providers are connected", leads.connectedTo("node0", "node1", "node2", "node3"))
	shares := make(map[string]int)
	testwait.For(t, "every provider has received a message", func() bool {
		if err := s.Send([]byte("job")); err != nil {
			t.Fatal(err)
		}
		shares[<-got]++
		return len(shares) == n
	})
}

// collectNamed receives until the socket is closed.
func collectNamed(s mangos.Socket, got func(string)) {
	for {
		switch m, err := s.Recv(); {
		case err == nil:
			got(string(m))
		case !errors.Is(err, mangos.ErrRecvTimeout):
			return
		}
	}
}

// Messages sent to a provider that withdraws but keeps reading are not lost.
func TestNamesPushToWithdrawingProvider(t *testing.T) {
	w := newFakeCluster(t)
	var mu sync.Mutex
	got := make(map[string]int)
	stays, goes := w.node("stays"), w.node("goes")
	for _, c := range []*fakeNode{stays, goes} {
		p := stock(t, pull.NewSocket)
		c.listen(p, "jobs")
		go collectNamed(p, func(m string) {
			mu.Lock()
			defer mu.Unlock()
			got[m]++
		})
	}
	at, err := stays.Lookup("goes", "jobs/pull")
	if err != nil {
		t.Fatal(err)
	}
	s := stock(t, push.NewSocket)
	leads := watchPipes(s)
	w.node("here").follow(s, "jobs")
	sent := 0
	for range 20 {
		testwait.For(t, "both providers are connected", leads.connectedTo("stays", "goes"))
		for i := range 100 {
			if i == 50 {
				w.set("goes", "jobs/pull", "", 0)
			}
			if err := s.Send(fmt.Append(nil, sent)); err != nil {
				t.Fatal(err)
			}
			sent++
		}
		testwait.For(t, "one is gone", leads.connectedTo("stays"))
		w.set("goes", "jobs/pull", at.URL, at.Instance)
	}
	testwait.For(t, "all have arrived", func() bool {
		mu.Lock()
		defer mu.Unlock()
		return len(got) == sent
	})
	for m, n := range got {
		if n != 1 {
			t.Errorf("message %s arrived %d times, want once", m, n)
		}
	}
}

func TestNamesRequestFailsOverWhenProviderDies(t *testing.T) {
	w := newFakeCluster(t)
	mute := listenRaw(t)
	w.set("mute", "resize/rep", mute.url(), 1)
	q := stock(t, req.NewSocket)
	_ = q.SetOption(mangos.OptionRetryTime, time.Hour)
	leads := watchPipes(q)
	here := w.node("here")
	here.follow(q, "resize")
	c := mute.accept(0x31)
	testwait.For(t, "it is connected", leads.connectedTo("mute"))
	if err := q.Send([]byte("?")); err != nil {
		t.Fatal(err)
	}
	if _, err := c.recv(); err != nil {
		t.Fatal(err)
	}
	r := stock(t, rep.NewSocket)
	w.node("other").listen(r, "resize")
	go answer(r, "other")
	testwait.For(t, "the second provider is connected", leads.connectedTo("mute", "other"))
	w.set("mute", "resize/rep", "", 0) // declared dead while the connection is still open
	if m, err := q.Recv(); err != nil || string(m) != "other" {
		t.Errorf("got %q, %v, want \"other\"", m, err)
	}
}

// A PAIR socket connects to one provider at a time and fails over when it loses that connection.
func TestNamesPair(t *testing.T) {
	w := newFakeCluster(t)
	s := stock(t, pair.NewSocket)
	leads := watchPipes(s)
	w.node("here").follow(s, "phone")
	others, listeners := make(map[string]mangos.Socket), make(map[string]mangos.Listener)
	for _, name := range []string{"a", "b", "c"} {
		others[name] = stock(t, pair.NewSocket)
		listeners[name] = w.node(name).listen(others[name], "phone")
	}
	for n := range 3 {
		var at string
		testwait.For(t, "exactly one provider is connected", func() bool {
			for name := range others {
				if at = name; leads.connectedTo(at)() {
					return true
				}
			}
			return false
		})
		if err := s.Send([]byte("hello")); err != nil {
			t.Fatal(err)
		}
		if m, err := others[at].Recv(); err != nil || string(m) != "hello" {
			t.Fatalf("%s received %q, %v, want \"hello\"", at, m, err)
		}
		connections := 0
		for _, l := range listeners {
			connections += int(statsOf(t, l).Accepted)
		}
		if connections != n+1 {
			t.Errorf("got %d connections, want %d", connections, n+1)
		}
		_ = others[at].Close()
		delete(others, at)
	}
}

// Sockets that both offer and follow a name form a mesh with one connection per pair and none to themselves.
func TestNamesMeshHasOneConnectionPerPair(t *testing.T) {
	w := newFakeCluster(t)
	var socks []mangos.Socket
	var leads []*pipeTracker
	for _, name := range []string{"a", "b", "c"} {
		s := stock(t, bus.NewSocket)
		leads = append(leads, watchPipes(s))
		c := w.node(name)
		if name == "b" { // the order does not matter
			c.follow(s, "chat")
			c.listen(s, "chat")
		} else {
			c.listen(s, "chat")
			c.follow(s, "chat")
		}
		socks = append(socks, s)
	}
	testwait.For(t, "a connects to all", leads[0].connectedTo("b", "c"))
	testwait.For(t, "b connects to c", leads[1].connectedTo("c"))
	testwait.For(t, "c dials no one", leads[2].connectedTo())
	for i, from := range socks {
		for j, to := range socks {
			if i != j {
				reaches(t, from, to, fmt.Sprintf("from %d to %d", i, j))
			}
		}
	}
	// From here on, each message arrives exactly once.
	for i, from := range socks {
		if err := from.Send(fmt.Append(nil, "once ", i)); err != nil {
			t.Fatal(err)
		}
	}
	for i, from := range socks {
		if err := from.Send(fmt.Append(nil, "end ", i)); err != nil {
			t.Fatal(err)
		}
	}
	for j, to := range socks {
		heard := make(map[string]int)
		for heard["end 0"]+heard["end 1"]+heard["end 2"] < 2 {
			m, err := to.Recv()
			if err != nil {
				t.Fatal(err)
			}
			heard[string(m)]++
		}
		for i := range socks {
			if n := heard[fmt.Sprint("once ", i)]; i != j && n != 1 || i == j && n != 0 {
				t.Errorf("socket %d received %d copies from socket %d, want 1 (0 from itself)", j, n, i)
			}
		}
	}
	// The one-connection-per-pair rule does not apply to a node's other sockets or to a dial of a specific node.
	c := stock(t, bus.NewSocket)
	others := watchPipes(c)
	na := w.node("a")
	na.follow(c, "chat")
	testwait.For(t, "it connects to all", others.connectedTo("a", "b", "c"))

	d := stock(t, bus.NewSocket)
	nd := w.node("d")
	nd.listen(d, "chat")
	if err := d.Dial(nd.url("chat")); err == nil || !strings.Contains(err.Error(), "OptionDialAsynch") {
		t.Errorf("synchronous dial by the last node = %v, want an error that mentions OptionDialAsynch", err)
	}
	if err := d.Dial(nd.url("d/chat")); err == nil {
		t.Error("the socket dialed itself")
	}
	nd.dial(d, "a/chat")
}

// A synchronous dial waits for the first provider, or explains why there is none.
func TestNamesDial(t *testing.T) {
	w := newFakeCluster(t)
	here := w.node("here")
	q := stock(t, req.NewSocket)
	dial := func(name string) error {
		return q.DialOptions(here.url(name), map[string]any{sp.OptionConfig: quiet(sp.Config{})})
	}
	err := dial("nothing")
	none, ok := errors.AsType[*sp.NoProvidersError](err)
	if !ok || none.Name != "nothing" || none.Role != "rep" || none.Node != "" || len(none.Others) != 0 {
		t.Errorf("dial = %v, want a NoProvidersError for nothing/rep with no other roles", err)
	}
	w.set("a", "prices/pub", "tcp://"+freeport.Addr(t), 1)
	w.set("b", "prices/pull", "tcp://"+freeport.Addr(t), 1)
	err = dial("prices")
	if none, ok = errors.AsType[*sp.NoProvidersError](err); !ok || fmt.Sprint(none.Others) != "[pub pull]" {
		t.Errorf("dial = %v, want a NoProvidersError with Others [pub pull]", err)
	}
	err = dial("a/prices")
	if none, ok = errors.AsType[*sp.NoProvidersError](err); !ok || none.Node != "a" || fmt.Sprint(none.Others) != "[pub]" {
		t.Errorf("dial = %v, want a NoProvidersError for node a with Others [pub]", err)
	}
	for i := range 5 {
		w.set(fmt.Sprint("node", i), "far/rep", "tcp://"+freeport.Addr(t), 1)
	}
	w.set("node5", "far/rep", "inproc://x", 1)
	err = dial("far")
	if err == nil || !strings.Contains(err.Error(), "node0 at tcp://127.0.0.1:") || !strings.Contains(err.Error(), "refused") ||
		!strings.Contains(err.Error(), "and 3 more") {
		t.Errorf("dial = %v, want node0's refusal and \"and 3 more\"", err)
	}
	if _, ok := errors.AsType[*sp.URLError](err); !ok {
		t.Errorf("dial = %v, want it to wrap node5's URLError", err)
	}
	// One reachable provider is enough.
	r := stock(t, rep.NewSocket)
	w.node("live").listen(r, "far")
	go answer(r, "live")
	if err := dial("far"); err != nil {
		t.Fatal(err)
	}
	if got := ask(t, q); got != "live" {
		t.Errorf("got %q, want \"live\"", got)
	}
}

// An asynchronous dial waits both for a name without providers and for one whose providers are unreachable.
func TestNamesDialAsynch(t *testing.T) {
	w := newFakeCluster(t)
	w.set("dead", "resize/rep", "tcp://"+freeport.Addr(t), 1)
	here := w.node("here")
	for _, name := range []string{"nothing", "resize"} {
		q := stock(t, req.NewSocket)
		here.follow(q, name)
		r := stock(t, rep.NewSocket)
		w.node("live").listen(r, name)
		go answer(r, "live")
		if got := ask(t, q); got != "live" {
			t.Errorf("got %q, want \"live\"", got)
		}
	}
}

func TestNamesCloseAbortsDials(t *testing.T) {
	for _, asynch := range []bool{false, true} {
		w := newFakeCluster(t)
		mute := listenRaw(t)
		w.set("mute", "resize/rep", mute.url(), 1)
		q := stock(t, req.NewSocket)
		done := make(chan error, 1)
		go func() {
			done <- q.DialOptions(w.node("here").url("resize"), map[string]any{
				sp.OptionConfig:         quiet(sp.Config{HandshakeTimeout: time.Hour}),
				mangos.OptionDialAsynch: asynch,
			})
		}()
		c, err := mute.Accept()
		if err != nil {
			t.Fatal(err)
		}
		_ = q.Close()
		if err := <-done; !asynch && !errors.Is(err, mangos.ErrClosed) || asynch && err != nil {
			t.Errorf("asynch %v: dial = %v, want ErrClosed if synchronous and nil otherwise", asynch, err)
		}
		_ = (&rawConn{c, t}).waitClosed()
		_ = c.Close()
		if err := q.Dial(w.node("there").url("resize")); !errors.Is(err, mangos.ErrClosed) {
			t.Errorf("dial after Close = %v, want ErrClosed", err)
		}
	}
}

// After the directory stops, a socket keeps its last known providers.
func TestNamesConnectionsOutliveDirectory(t *testing.T) {
	w := newFakeCluster(t)
	here, there := w.node("here"), w.node("there")
	r, q := stock(t, rep.NewSocket), stock(t, req.NewSocket)
	there.listen(r, "resize")
	go answer(r, "there")
	here.dial(q, "resize")
	close(here.ended)
	if got := ask(t, q); got != "there" {
		t.Errorf("got %q, want \"there\"", got)
	}
	if err := stock(t, req.NewSocket).Dial(here.url("resize")); err == nil {
		t.Error("a dial through a stopped directory succeeded")
	}
}

// Only one listener per node can offer a name. Closing the listener releases the name.
func TestNamesListen(t *testing.T) {
	w := newFakeCluster(t)
	c := w.node("here")
	a, b := stock(t, rep.NewSocket), stock(t, rep.NewSocket)
	l := c.listen(a, "resize")
	if l.Address() != c.url("resize") {
		t.Errorf("Address = %s, want %s", l.Address(), c.url("resize"))
	}
	v, err := l.GetOption(mangos.OptionLocalAddr)
	if at, _ := c.Lookup("here", "resize/rep"); err != nil || at.URL != "tcp://"+fmt.Sprint(v) {
		t.Errorf("bound to %v, %v, advertised as %s", v, err, at.URL)
	}
	if err := b.Listen(c.url("resize")); !errors.Is(err, mangos.ErrAddrInUse) || !strings.Contains(err.Error(), "resize/rep") {
		t.Errorf("second Listen = %v, want ErrAddrInUse for resize/rep", err)
	}
	p := stock(t, pull.NewSocket)
	c.listen(p, "resize") // the same name in another role does not conflict
	if err := l.Close(); err != nil {
		t.Fatal(err)
	}
	if _, err := c.Lookup("here", "resize/rep"); err == nil {
		t.Error("a closed listener is still advertised")
	}
	if err := b.Listen(c.url("resize")); err != nil {
		t.Errorf("Listen on a released name: %v", err)
	}
	_ = b.Close()
	if _, err := c.Lookup("here", "resize/rep"); err == nil {
		t.Error("the listener of a closed socket is still advertised")
	}
	c.advertiseErr = errors.New("no room")
	if err := stock(t, rep.NewSocket).Listen(c.url("resize")); !errors.Is(err, c.advertiseErr) {
		t.Errorf("Listen = %v, want the directory's error", err)
	}
	c.advertiseErr = nil
	c.listen(stock(t, rep.NewSocket), "resize")
}

func TestNamesAddresses(t *testing.T) {
	w := newFakeCluster(t)
	c := w.node("here")
	s := stock(t, req.NewSocket)
	for _, name := range []string{"", "/", "a/", "/a", "a/b/c", "pri ces", ".x", "a?b", strings.Repeat("x", 64), strings.Repeat("x", 9999)} {
		_, err := s.NewDialer(c.url(name), nil)
		if e, ok := errors.AsType[*sp.URLError](err); !ok || len(e.Error()) > 1000 {
			t.Errorf("NewDialer(%.70q) = %v, want a URLError of at most 1000 bytes", name, err)
		}
		if _, err := s.NewListener(c.url(name), nil); err == nil {
			t.Errorf("NewListener(%.70q) = %v, want an error", name, err)
		}
	}
	if _, err := s.NewListener(c.url("node/name"), nil); err == nil || !strings.Contains(err.Error(), "NAME") {
		t.Errorf("NewListener for another node = %v, want an error that mentions NAME", err)
	}
	if err := s.Dial(c.url(strings.Repeat("x", 60))); err == nil { // too long once the role is appended
		t.Errorf("Dial of a 60-byte name = %v, want an error", err)
	}
	if _, err := sp.DialRequestConn(within(t, soon), c.url("resize"), sp.Config{}); err == nil || !strings.Contains(err.Error(), "mangos") {
		t.Errorf("DialRequestConn of a name = %v, want an error that mentions mangos", err)
	}
}

func TestRegisterNames(t *testing.T) {
	w := newFakeCluster(t)
	c := w.node("here")
	r := stock(t, rep.NewSocket)
	c.listen(r, "resize")
	go answer(r, "here")
	for _, scheme := range []string{"", "tcp", "tls+tcp", "inproc", sp.Scheme, "Parley", "a b", "1a", "a/b", c.scheme} {
		if _, err := sp.RegisterNames(scheme, c); err == nil {
			t.Errorf("RegisterNames(%q) succeeded, want an error", scheme)
		}
	}
	q := stock(t, req.NewSocket)
	c.dial(q, "resize")
	c.unregister()
	c.unregister()
	if got := ask(t, q); got != "here" {
		t.Errorf("existing connection after unregister: got %q, want \"here\"", got)
	}
	if err := q.Dial(c.url("resize")); !errors.Is(err, sp.ErrClosed) {
		t.Errorf("Dial after unregister = %v, want ErrClosed", err)
	}
	if err := stock(t, rep.NewSocket).Listen(c.url("resize")); !errors.Is(err, sp.ErrClosed) {
		t.Errorf("Listen after unregister = %v, want ErrClosed", err)
	}
	again, err := sp.RegisterNames(c.scheme, c)
	if err != nil {
		t.Fatal(err)
	}
	defer again()
	c.dial(stock(t, req.NewSocket), "resize")
}

// OptionDirectory overrides the directory registered for the scheme.
func TestNamesOptions(t *testing.T) {
	w, other := newFakeCluster(t), newFakeCluster(t)
	here, there := w.node("here"), other.node("there")
	r := stock(t, rep.NewSocket)
	if err := r.ListenOptions(here.url("resize"), map[string]any{sp.OptionDirectory: there}); err != nil {
		t.Fatal(err)
	}
	go answer(r, "there")
	q := stock(t, req.NewSocket)
	if err := q.Dial(here.url("resize")); err == nil {
		t.Error("the name was offered in the wrong cluster")
	}
	d, err := q.NewDialer(here.url("resize"), map[string]any{sp.OptionDirectory: there, mangos.OptionMaxRecvSize: 1000})
	if err != nil {
		t.Fatal(err)
	}
	if err := d.Dial(); err != nil {
		t.Fatal(err)
	}
	if got := ask(t, q); got != "there" {
		t.Errorf("got %q, want \"there\"", got)
	}
	if v, err := d.GetOption(sp.OptionDirectory); err != nil || v != sp.Directory(there) {
		t.Errorf("OptionDirectory = %v, %v, want the directory that was set", v, err)
	}
	if v, err := d.GetOption(mangos.OptionMaxRecvSize); err != nil || v != 1000 {
		t.Errorf("OptionMaxRecvSize = %v, %v, want 1000", v, err)
	}
	if st := statsOf(t, d); st.MessagesIn == 0 || st.Dialed != 1 {
		t.Errorf("stats = %+v, want nonzero MessagesIn and Dialed 1", st)
	}
	l, err := r.NewListener(here.url("other"), nil)
	if err != nil {
		t.Fatal(err)
	}
	for _, o := range []interface{ SetOption(string, any) error }{d, l} {
		for _, name := range []string{sp.OptionDirectory, sp.OptionConfig, mangos.OptionMaxRecvSize, mangos.OptionTLSConfig} {
			if err := o.SetOption(name, struct{}{}); err != mangos.ErrBadValue {
				t.Errorf("invalid value for %s: got %v, want ErrBadValue", name, err)
			}
		}
		if err := o.SetOption("NONSENSE", 1); err != mangos.ErrBadOption {
			t.Errorf("unknown option: got %v, want ErrBadOption", err)
		}
	}
}

// A socket with a TLS configuration connects only to TLS endpoints.
func TestNamesOverTLS(t *testing.T) {
	ca := newAuthority(t)
	client := ca.mutual("node2")
	client.ServerName = "node1"
	w := newFakeCluster(t)
	here, there := w.node("here"), w.node("there")
	r := stock(t, rep.NewSocket)
	if err := r.ListenOptions(there.url("resize"), map[string]any{
		mangos.OptionTLSConfig: ca.mutual("node1"), sp.OptionConfig: quiet(sp.Config{}),
	}); err != nil {
		t.Fatal(err)
	}
	go answer(r, "there")
	if at, _ := here.Lookup("there", "resize/rep"); !strings.HasPrefix(at.URL, "tls+tcp://127.0.0.1:") {
		t.Errorf("advertised as %s, want tls+tcp://127.0.0.1:PORT", at.URL)
	}
	with := map[string]any{mangos.OptionTLSConfig: client, sp.OptionConfig: quiet(sp.Config{})}
	q := stock(t, req.NewSocket)
	if err := q.DialOptions(here.url("resize"), with); err != nil {
		t.Fatal(err)
	}
	if got := ask(t, q); got != "there" {
		t.Errorf("got %q, want \"there\"", got)
	}
	if err := stock(t, req.NewSocket).Dial(here.url("resize")); err == nil || !strings.Contains(err.Error(), "TLS") {
		t.Errorf("dial without TLS = %v, want an error that mentions TLS", err)
	}
	plain := newReplier(t, echo, sp.Config{})
	w.set("plain", "plain/rep", plain.URL(), 1)
	if err := stock(t, req.NewSocket).DialOptions(here.url("plain"), with); err == nil || !strings.Contains(err.Error(), "not encrypted") {
		t.Errorf("TLS dial of a plain provider = %v, want \"not encrypted\"", err)
	}
}
