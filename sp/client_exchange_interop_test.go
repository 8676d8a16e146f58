package sp_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"go.nanomsg.org/mangos/v3"
	"go.nanomsg.org/mangos/v3/protocol/bus"
	"go.nanomsg.org/mangos/v3/protocol/pair"
	"go.nanomsg.org/mangos/v3/protocol/pair1"
	"go.nanomsg.org/mangos/v3/protocol/pub"
	"go.nanomsg.org/mangos/v3/protocol/star"
	"go.nanomsg.org/mangos/v3/protocol/sub"

	"github.com/parley-mesh/parley/internal/testutil/freeport"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/sp"
)

// A side wraps a socket of any role. send or recv is nil if the role does not support it.
type side struct {
	endpoint
	send func(context.Context, []byte) error
	recv func(context.Context) (sp.Message, error)
}

func ignoreContext(send func(...[]byte) error) func(context.Context, []byte) error {
	return func(_ context.Context, b []byte) error { return send(b) }
}

// A pattern describes an sp role and its counterpart in other libraries.
type pattern struct {
	name  string
	open  func(*testing.T) side
	cats  map[string]string             // command-line flag, by tool name
	stock func() (mangos.Socket, error) // the mangos counterpart
}

var patterns = []pattern{
	{"publisher", func(t *testing.T) side {
		s := opened(t, sp.NewPublisher, sp.Config{})
		return side{s, ignoreContext(s.Send), nil}
	}, map[string]string{"nngcat": "--sub", "nanocat": "--sub"}, sub.NewSocket},
	{"subscriber", func(t *testing.T) side {
		s := opened(t, sp.NewSubscriber, sp.Config{})
		s.Subscribe("to ")
		return side{s, nil, s.Recv}
	}, map[string]string{"nngcat": "--pub", "nanocat": "--pub"}, pub.NewSocket},
	{"pair", func(t *testing.T) side {
		s := opened(t, sp.NewPair, sp.Config{})
		return side{s, func(ctx context.Context, b []byte) error { return s.Send(ctx, b) }, s.Recv}
	}, map[string]string{"nngcat": "--pair0", "nanocat": "--pair"}, pair.NewSocket},
	{"bus", func(t *testing.T) side {
		s := opened(t, sp.NewBus, sp.Config{})
		return side{s, ignoreContext(s.Send), s.Recv}
	}, map[string]string{"nngcat": "--bus", "nanocat": "--bus"}, bus.NewSocket},
	{"star", func(t *testing.T) side {
		s := opened(t, sp.NewStar, sp.Config{})
		return side{s, ignoreContext(s.Send), s.Recv}
	}, nil, star.NewSocket},
	{"peer", func(t *testing.T) side {
		s := opened(t, sp.NewPeer, sp.Config{})
		return side{s, func(ctx context.Context, b []byte) error { return s.Send(ctx, b) }, s.Recv}
	}, map[string]string{"nngcat": "--pair1"}, pair1.NewSocket},
}

// Every role exchanges messages with nngcat and nanocat, as listener and as dialer. The test is not parallel: between
// fork and exec, a child process holds the listeners of other tests, which then cannot rebind their addresses.
func TestExchangeWithNngcatAndNanocat(t *testing.T) {
	testwait.LongOnly(t) // test/interop/matrix has the short form
	eachCat(t, func(t *testing.T, c cat) {
		for _, p := range patterns {
			flag, ok := p.cats[c.name]
			if !ok {
				continue
			}
			for _, listens := range []bool{true, false} {
				t.Run(fmt.Sprintf("%s/listens=%v", p.name, listens), func(t *testing.T) {
					s := p.open(t)
					args := []string{flag, c.listen, "tcp://" + freeport.Addr(t)}
					if listens {
						url, err := s.Listen(anyPort)
						must(t, err)
						args = []string{flag, c.dial, url}
					}
					if s.recv != nil {
						args = append(args, "--data", "to us", "--interval", "1")
					}
					if s.send != nil {
						args = append(args, "--ascii")
					}
					if flag == "--sub" {
						args = append(args, "--subscribe", "to")
					}
					output, _ := c.run(t, args...)
					if !listens {
						must(t, s.Dial(args[2]))
					}
					if s.recv != nil {
						m, err := s.recv(within(t, soon))
						if err != nil || string(m.Body) != "to us" {
							t.Fatalf("received %q, %v, want \"to us\"", m.Body, err)
						}
					}
					if s.send == nil {
						return
					}
					must(t, s.WaitConnected(within(t, soon), 1))
					testwait.For(t, "it prints what we send", func() bool {
						must(t, s.send(within(t, soon), []byte("not to them")))
						must(t, s.send(within(t, soon), []byte("to them")))
						time.Sleep(5 * time.Millisecond)
						return strings.Contains(output(), "to them")
					})
					if flag == "--sub" && strings.Contains(output(), "not to them") {
						t.Errorf("the subscriber printed an unsubscribed message: %q", output())
					}
				})
			}
		}
	})
}

// Every role exchanges messages with mangos, over its tcp transport and over the one from RegisterTransport.
func TestExchangeWithMangos(t *testing.T) {
	testwait.LongOnly(t) // test/interop/matrix has the short form
	t.Parallel()
	sp.RegisterTransport()
	for _, p := range patterns {
		for _, scheme := range []string{"tcp", "parley+tcp"} {
			for _, listens := range []bool{true, false} {
				t.Run(fmt.Sprintf("%s/%s/listens=%v", p.name, scheme, listens), func(t *testing.T) {
					s, them := p.open(t), stock(t, p.stock)
					_ = them.SetOption(mangos.OptionSubscribe, "to ")
					if listens {
						url, err := s.Listen(anyPort)
						must(t, err)
						must(t, them.Dial(scheme+strings.TrimPrefix(url, "tcp")))
					} else {
						l, err := them.NewListener(scheme+strings.TrimPrefix(anyPort, "tcp"), nil)
						must(t, err)
						must(t, l.Listen())
						must(t, s.Dial("tcp"+strings.TrimPrefix(l.Address(), scheme)))
					}
					must(t, s.WaitConnected(within(t, soon), 1))
					for _, size := range []int{0, 1, 1000, 1<<20 - 7} {
						body := make([]byte, 3+size) // mangos accepts 1 MiB, including the header
						copy(body, "to ")
						if s.recv != nil {
							m, err := recvFrom(t, them, s, body)
							if err != nil || string(m.Body) != string(body) {
								t.Fatalf("sent %d bytes, received %d, %v", len(body), len(m.Body), err)
							}
						}
						if s.send != nil {
							must(t, s.send(within(t, soon), body))
							if b, err := them.Recv(); err != nil || string(b) != string(body) {
								t.Fatalf("sent %d bytes, mangos received %d, %v", len(body), len(b), err)
							}
						}
					}
				})
			}
		}
	}
}

// recvFrom sends body from the mangos socket until s receives it. mangos may drop messages until it is connected.
func recvFrom(t *testing.T, them mangos.Socket, s side, body []byte) (m sp.Message, err error) {
	t.Helper()
	for range 100 {
		must(t, them.Send(body))
		ctx, cancel := context.WithTimeout(context.Background(), 200*time.Millisecond)
		m, err = s.recv(ctx)
		for err == nil && len(m.Body) < len(body) { // a late duplicate of the previous message
			m, err = s.recv(ctx)
		}
		cancel()
		if err == nil {
			return m, nil
		}
	}
	return m, err
}
