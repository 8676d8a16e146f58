package sp_test

import (
	"context"
	"errors"
	"testing"

	"github.com/parley-mesh/parley/internal/auth/access"
	"github.com/parley-mesh/parley/sp"
	"github.com/parley-mesh/parley/test/tools/fakenode"
)

type receiver interface {
	Recv(context.Context) (sp.Message, error)
}

func recv(t *testing.T, r receiver, want string) sp.Message {
	t.Helper()
	m, err := r.Recv(within(t, soon))
	if err != nil || string(m.Body) != want {
		t.Fatalf("received %.40q, %v, want %.40q", m.Body, err, want)
	}
	return m
}

// opened returns a new socket that is closed when the test finishes.
func opened[S interface{ Close() error }](t testing.TB, open func(sp.Config) (S, error), cfg sp.Config) S {
	t.Helper()
	s, err := open(quiet(cfg))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = s.Close() })
	return s
}

// endpoint contains the methods common to all roles.
type endpoint interface {
	Listen(url string) (string, error)
	Dial(url string) error
	WaitConnected(ctx context.Context, n int) error
	Stats() sp.Stats
}

// join makes the socket to listen, dials it from each of the others and waits for the connections.
func join(t testing.TB, to endpoint, from ...endpoint) (url string) {
	t.Helper()
	url, err := to.Listen(anyPort)
	if err != nil {
		t.Fatal(err)
	}
	for _, s := range from {
		if err := s.Dial(url); err != nil {
			t.Fatal(err)
		}
		if err := s.WaitConnected(within(t, soon), 1); err != nil {
			t.Fatal(err)
		}
	}
	if err := to.WaitConnected(within(t, soon), len(from)); err != nil {
		t.Fatal(err)
	}
	return url
}

func must(t testing.TB, errs ...error) {
	t.Helper()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
}

func TestPublish(t *testing.T) {
	pub := opened(t, sp.NewPublisher, sp.Config{})
	a, b := opened(t, sp.NewSubscriber, sp.Config{}), opened(t, sp.NewSubscriber, sp.Config{})
	a.Subscribe("")
	b.Subscribe("oil")
	join(t, pub, a, b)
	must(t, pub.Send([]byte("gold 12")))
	must(t, pub.Send([]byte("oil"), []byte(" 80")))
	recv(t, a, "gold 12")
	recv(t, a, "oil 80")
	recv(t, b, "oil 80")
	if st := b.Stats(); st.Filtered != 1 {
		t.Errorf("stats = %+v, want Filtered 1", st)
	}
}

func TestPair(t *testing.T) {
	a, b := opened(t, sp.NewPair, sp.Config{}), opened(t, sp.NewPair, sp.Config{})
	join(t, a, b)
	must(t, a.Send(within(t, soon), []byte("ping")))
	recv(t, b, "ping")
	must(t, b.Send(within(t, soon), []byte("pong")))
	recv(t, a, "pong")
}

func TestBus(t *testing.T) {
	a, b, c := opened(t, sp.NewBus, sp.Config{}), opened(t, sp.NewBus, sp.Config{}), opened(t, sp.NewBus, sp.Config{})
	join(t, a, b, c)
	must(t, a.Send([]byte("all")))
	recv(t, b, "all")
	recv(t, c, "all")
	must(t, b.Send([]byte("one")))
	recv(t, a, "one")
}

func TestStar(t *testing.T) {
	a, b, c := opened(t, sp.NewStar, sp.Config{}), opened(t, sp.NewStar, sp.Config{}), opened(t, sp.NewStar, sp.Config{})
	join(t, a, b, c)
	must(t, b.Send([]byte("all")))
	recv(t, a, "all")
	recv(t, c, "all")
	must(t, a.Send([]byte("two")))
	recv(t, b, "two")
	recv(t, c, "two")
}

func TestPeer(t *testing.T) {
	a, b, c := opened(t, sp.NewPeer, sp.Config{}), opened(t, sp.NewPeer, sp.Config{}), opened(t, sp.NewPeer, sp.Config{})
	join(t, a, b, c)
	must(t, b.Send(within(t, soon), []byte("b")))
	m := recv(t, a, "b")
	must(t, a.SendTo(within(t, soon), m.Source, []byte("to b")))
	recv(t, b, "to b")
	must(t, a.SendAll([]byte("all")))
	recv(t, b, "all")
	recv(t, c, "all")
	must(t, a.Send(within(t, soon), []byte("one")))
	must(t, a.Send(within(t, soon), []byte("one")))
	recv(t, b, "one")
	recv(t, c, "one")
}

func TestJoin(t *testing.T) {
	dir := newDirectory("")
	var all []*sp.Bus
	for _, name := range []string{"a", "b", "c"} {
		b := opened(t, sp.NewBus, sp.Config{})
		_, err := b.Join(memberOf(dir, name), "chat")
		must(t, err)
		all = append(all, b)
	}
	for _, b := range all {
		must(t, b.WaitConnected(within(t, soon), 2))
	}
	for i, from := range all {
		must(t, from.Send([]byte{byte('a' + i)}))
		for j, to := range all {
			if i != j {
				recv(t, to, string([]byte{byte('a' + i)}))
			}
		}
	}
	for _, b := range all {
		if st := b.Stats(); st.Pipes != 2 || st.MessagesIn != 2 {
			t.Errorf("stats = %+v, want Pipes 2 and MessagesIn 2", st)
		}
	}
}

// A member is one node's view of a directory.
type member struct {
	*directory
	*access.HostField
	name string
}

func memberOf(d *directory, name string) member {
	m := member{d, new(access.HostField), name}
	fakenode.Name(m, name)
	return m
}

func (m member) Name() string { return m.name }

func (m member) Advertise(service, endpoint string) error {
	m.set(m.name, service, "tcp://127.0.0.1"+endpoint)
	return nil
}

func (m member) Withdraw(service string) error {
	m.set(m.name, service, "")
	return nil
}
