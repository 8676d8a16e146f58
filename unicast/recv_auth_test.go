package unicast_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/auth/pki"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/sp"
	"github.com/parley-mesh/parley/unicast"
)

// secured is a world whose nodes have certificates.
type secured struct {
	*world
	authority *pki.Authority
	dir       string
}

func newSecured(t testing.TB) *secured {
	t.Helper()
	a, err := pki.NewAuthority("secured", pki.AuthorityConfig{})
	if err != nil {
		t.Fatal(err)
	}
	return &secured{newWorld(), a, t.TempDir()}
}

// identity issues a certificate for name and loads it. files holds pairs of a name and contents to write next to it.
func (w *secured) identity(t testing.TB, name string, leaf pki.Leaf, files ...string) *identity.Identity {
	t.Helper()
	dir, err := os.MkdirTemp(w.dir, name)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := w.authority.Issue(dir, name, leaf); err != nil {
		t.Fatal(err)
	}
	for i := 0; i < len(files); i += 2 {
		write(t, filepath.Join(dir, files[i]), files[i+1])
	}
	id, err := identity.Load(dir)
	if err != nil {
		t.Fatal(err)
	}
	return id
}

func write(t testing.TB, path, text string) {
	t.Helper()
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
}

// revoke makes id reject node's certificate.
func revoke(t testing.TB, id *identity.Identity, node string) {
	t.Helper()
	write(t, filepath.Join(id.Dir(), pki.FileRevoked), "node:"+node+"\n")
	if changed, err := id.Reload(); !changed || err != nil {
		t.Fatalf("Reload = %v, %v; want true, nil", changed, err)
	}
}

// node starts a node with a certificate.
func (w *secured) node(t testing.TB, name string, files ...string) *directory {
	t.Helper()
	d := w.world.node(name)
	d.id = w.identity(t, name, pki.Leaf{}, files...)
	return d
}

func (w *secured) listen(t testing.TB, name string, h unicast.Handler, cfg unicast.Config) *unicast.Messenger {
	t.Helper()
	return listen(t, w.node(t, name), h, cfg)
}

// whoami replies with the sender's name, prefixed with "perhaps" if it is not proven.
var whoami = on(func(_ context.Context, m unicast.Message) ([]byte, error) {
	if !m.Proven {
		return []byte("perhaps " + m.From), nil
	}
	return []byte(m.From), nil
})

// With certificates, the sender's name is proven for every kind of message. Without them, it is proven only for a
// node's messages to itself.
func TestNamesAreProven(t *testing.T) {
	simulated(t, func(t *testing.T) {
		open, secured := newWorld(), newSecured(t)
		for want, m := range map[string]*unicast.Messenger{
			"perhaps node1": open.listen(t, "node1", whoami, unicast.Config{}),
			"node1":         secured.listen(t, "node1", whoami, unicast.Config{}),
		} {
			arrived := make(chan unicast.Message, 10)
			there := on(func(ctx context.Context, msg unicast.Message) ([]byte, error) {
				arrived <- msg
				return whoami.Handle(ctx, msg)
			})
			if want == "node1" {
				secured.listen(t, "node2", there, unicast.Config{})
			} else {
				open.listen(t, "node2", there, unicast.Config{})
			}
			proven := want == "node1"
			ctx := within(t)
			reply, err := m.Request(ctx, "node2", "x", nil)
			if err != nil || string(reply) != want {
				t.Errorf("node2 replied %q, %v; want %q", reply, err, want)
			}
			if reply, err := m.Request(ctx, "node1", "x", nil); err != nil || string(reply) != "node1" {
				t.Errorf("request to itself: got %q, %v; want node1", reply, err)
			}
			if err := errors.Join(m.Send(ctx, "node2", "x", nil, unicast.Accepted), m.Push(ctx, "node2", "x", nil)); err != nil {
				t.Error(err)
			}
			for range 3 {
				if msg := testwait.Receive(t, "a message", arrived); msg.Proven != proven || msg.From != "node1" || msg.Remote == nil {
					t.Errorf("got message %+v, want one from node1 with Proven %v", msg, proven)
				}
			}
		}
	})
}

// A node with a valid certificate puts another node's name in the envelope.
func TestForgedSenderNameIsRejected(t *testing.T) {
	t.Parallel()
	w := newSecured(t)
	var handled atomic.Int32
	there := w.listen(t, "node2", on(func(_ context.Context, m unicast.Message) ([]byte, error) {
		handled.Add(1)
		return nil, nil
	}), unicast.Config{})
	honest := w.listen(t, "node1", nil, unicast.Config{})
	cfg := sp.Config{Identity: w.identity(t, "mallory", pki.Leaf{}), Node: "node2", Logger: silent}
	rep, err := sp.DialRequestConn(within(t), w.url("node2", unicast.ServiceRep), cfg)
	if err != nil {
		t.Fatal(err)
	}
	defer rep.Close()
	pull, err := sp.DialPushConn(within(t), w.url("node2", unicast.ServicePull), cfg)
	if err != nil {
		t.Fatal(err)
	}
	defer pull.Close()
	instance := w.nodes["node1"].instance
	envelope := func(kind codec.Kind, from, topic string) []byte {
		env := wirefmt.Envelope{Kind: kind, ID: wirefmt.NewID(instance, 1<<40), From: from, To: "node2", Topic: topic, Timeout: waitLimit}
		b, err := env.Append(nil)
		if err != nil {
			t.Fatal(err)
		}
		return b
	}
	for _, topic := range []string{"x", "$cancel", "$relay", "$stream", "$broadcast", "$outbox"} {
		answer, err := rep.Request(within(t), envelope(codec.KindRequest, "node1", topic))
		if err != nil {
			t.Fatal(err)
		}
		reply, err := wirefmt.ParseReply(answer, wirefmt.MaxBody)
		if err != nil || reply.Status != wirefmt.StatusUnproven || !strings.Contains(reply.Text, "mallory") {
			t.Errorf("%s: got %+v, %v; want StatusUnproven naming mallory", topic, reply, err)
		}
	}
	if err := pull.Send(within(t), envelope(codec.KindPush, "node1", "x")); err != nil {
		t.Fatal(err)
	}
	testwait.For(t, "the push is refused", func() bool { return there.Stats().Push.Unproven == 1 })
	if s := there.Stats(); s.Request.Unproven != 3 || s.Ping.Unproven != 3 || handled.Load() != 0 {
		t.Errorf("got requests %+v, pings %+v and %d handled; want 3 unproven each and none handled", s.Request, s.Ping, handled.Load())
	}
	for _, p := range there.Stats().Peers {
		if p.PushesDropped.Unproven > 0 && p.Node != "mallory" {
			t.Errorf("the dropped push is attributed to %s, want mallory", p.Node)
		}
	}
	// Under its own name, the node may reuse another node's message ID without affecting that node.
	if _, err := rep.Request(within(t), envelope(codec.KindSend, "mallory", "x")); err != nil {
		t.Fatal(err)
	}
	if err := honest.Send(within(t), "node2", "x", nil); err != nil || handled.Load() != 2 {
		t.Errorf("got %v with %d handled, want nil and 2", err, handled.Load())
	}
}

// A node that knows the ID of another node's message cannot replace it, get its reply or cancel its handler.
func TestMessageIDOfAnotherNodeGivesNoAccess(t *testing.T) {
	t.Parallel()
	w := newSecured(t)
	b := newBlock()
	w.listen(t, "node2", b, unicast.Config{})
	m := w.listen(t, "node1", nil, unicast.Config{})
	answered := make(chan error, 1)
	go func() {
		reply, err := m.Request(within(t), "node2", "x", []byte("secret"))
		if err == nil && string(reply) != "secret" {
			err = errors.New(string(reply))
		}
		answered <- err
	}()
	id := testwait.Receive(t, "the message", b.arrived).ID
	cfg := sp.Config{Identity: w.identity(t, "mallory", pki.Leaf{}), Node: "node2", Logger: silent}
	rep, err := sp.DialRequestConn(within(t), w.url("node2", unicast.ServiceRep), cfg)
	if err != nil {
		t.Fatal(err)
	}
	defer rep.Close()
	ask := func(topic string, id codec.ID, body []byte) wirefmt.Reply {
		env := wirefmt.Envelope{Kind: codec.KindSend, ID: id, From: "mallory", To: "node2", Topic: topic, Timeout: waitLimit, Body: body}
		if topic == "x" {
			env.Kind = codec.KindRequest
		}
		frame, err := env.Append(nil)
		if err != nil {
			t.Fatal(err)
		}
		answer, err := rep.Request(within(t), frame)
		if err != nil {
			t.Fatal(err)
		}
		reply, err := wirefmt.ParseReply(answer, wirefmt.MaxBody)
		if err != nil {
			t.Fatal(err)
		}
		return reply
	}
	number := make([]byte, 8)
	for i := range number {
		number[i] = byte(id.Seq() >> (56 - 8*i))
	}
	ask("$cancel", wirefmt.NewID(id.Instance(), 5), number)
	close(b.release)
	if err := testwait.Receive(t, "the answer", answered); err != nil {
		t.Errorf("the request failed after a foreign cancel: %v", err)
	}
	if reply := ask("x", id, []byte("mine")); string(reply.Body) == "secret" {
		t.Error("another node got the reply")
	}
}

func TestImpostorAtNodeAddressGetsNoMessage(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w := newSecured(t)
		foreign := newSecured(t) // another CA with the same cluster name
		var got atomic.Int32
		count := func(ctx context.Context, in sp.Inbound) []byte { got.Add(1); return nil }
		listener := func(cfg sp.Config, scheme string) string {
			s, err := sp.ListenReplier(scheme+"127.0.0.1:0", count, spConfig(t, cfg))
			if err != nil {
				t.Fatal(err)
			}
			t.Cleanup(func() { s.Close() })
			return s.URL()
		}
		m := w.listen(t, "node1", nil, unicast.Config{RestartWait: 100 * time.Millisecond})
		w.listen(t, "node3", counting(&got), unicast.Config{}) // available as a relay
		for name, row := range map[string]struct {
			url  string
			want error
		}{
			"another node": {listener(sp.Config{Identity: w.identity(t, "node4", pki.Leaf{})}, "tls+tcp://"), identity.ErrNotMeant},
			"another CA":   {listener(sp.Config{Identity: foreign.identity(t, "node2", pki.Leaf{})}, "tls+tcp://"), nil},
			"no TLS there": {"tls+" + newRawPeer(t, greetRep, true).url, nil},
			"plain URL":    {listener(sp.Config{}, "tcp://"), nil},
		} {
			w.world.node("node2")
			w.change("node2", func(p *nodeState) {
				p.services[unicast.ServiceRep], p.services[unicast.ServicePull] = row.url, row.url
			})
			err := m.Send(within(t), "node2", "x", []byte("secret"))
			wantFailure(t, err, unicast.NotDelivered, unicast.ErrIdentity)
			if row.want != nil && !errors.Is(err, row.want) {
				t.Errorf("%s: got %v, want %v", name, err, row.want)
			}
			if err := m.Push(within(t), "node2", "x", []byte("secret")); !errors.Is(err, unicast.ErrIdentity) && name != "another node" {
				t.Errorf("%s: Push = %v, want ErrIdentity", name, err)
			}
			if got.Load() != 0 {
				t.Fatalf("%s: the impostor or the relay got a message", name)
			}
		}
	})
}

func TestNodeWithoutCertificateCannotCallSecuredNode(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w := newSecured(t)
		w.listen(t, "node1", echo, unicast.Config{})
		m := w.world.listen(t, "node2", echo, unicast.Config{})
		e := wantFailure(t, m.Send(within(t), "node1", "x", nil), unicast.NotDelivered, unicast.ErrIdentity)
		if !strings.Contains(e.Error(), "this node has none") {
			t.Errorf("got %v, want an error that this node has no certificate", e)
		}
	})
}

func counting(n *atomic.Int32) unicast.Handler {
	return on(func(context.Context, unicast.Message) ([]byte, error) { n.Add(1); return nil, nil })
}

// A certificate expires while its node runs, and later calls are refused.
func TestExpiredCertificateIsRefusedUntilRenewed(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w := newSecured(t)
		d := w.world.node("node2")
		d.id = w.identity(t, "node2", pki.Leaf{Lifetime: time.Second})
		there := listen(t, d, echo, unicast.Config{})
		m := w.listen(t, "node1", echo, unicast.Config{})
		testwait.For(t, "the certificate expires", func() bool { return time.Now().After(d.id.Certificate().NotAfter) })
		wantFailure(t, m.Send(within(t), "node2", "x", nil), unicast.NotDelivered, unicast.ErrIdentity, identity.ErrExpired)
		if err := there.Send(within(t), "node1", "x", nil); !errors.Is(err, unicast.ErrIdentity) {
			t.Errorf("Send with an expired certificate = %v, want ErrIdentity", err)
		}
		// Renewing the certificate is enough to recover.
		if _, err := w.authority.Issue(d.id.Dir(), "node2", pki.Leaf{}); err != nil {
			t.Fatal(err)
		}
		if _, err := d.id.Reload(); err != nil {
			t.Fatal(err)
		}
		if err := errors.Join(m.Send(within(t), "node2", "x", nil), there.Send(within(t), "node1", "x", nil)); err != nil {
			t.Error(err)
		}
	})
}

// Certificates expire under load, long after they were renewed. No message fails, is lost or is handled twice, even
// one that outlasts its connection.
func TestExpiryOfRenewedCertificateLosesNothing(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w := newSecured(t)
		var ends time.Time // when the first certificates expire
		brief := func(name string) *directory {
			d := w.world.node(name)
			d.id = w.identity(t, name, pki.Leaf{Lifetime: 8 * time.Second})
			ends = d.id.Certificate().NotAfter
			return d
		}
		here, there := brief("node1"), brief("node2")
		over := func() bool { return time.Now().After(ends) }
		var handled, pushed, long atomic.Int32
		listen(t, there, on(func(ctx context.Context, m unicast.Message) ([]byte, error) {
			switch m.Topic {
			case "long":
				long.Add(1)
				testwait.For(t, "the first certificates expire", over)
			case "push":
				pushed.Add(1)
			default:
				handled.Add(1)
			}
			return nil, nil
		}), unicast.Config{})
		m := listen(t, here, nil, unicast.Config{})
		sent, ctx := int32(0), within(t)
		slow := make(chan error, 1)
		go func() { slow <- m.Send(ctx, "node2", "long", nil) }()
		tick := time.NewTicker(time.Millisecond)
		defer tick.Stop()
		for renewed := false; !over() || len(slow) == 0 || m.Stats().Dials < 4; <-tick.C {
			if err := errors.Join(m.Send(ctx, "node2", "x", nil), m.Push(ctx, "node2", "push", nil)); err != nil {
				t.Fatal(err)
			}
			sent++
			if renewed {
				continue
			}
			renewed = true
			for _, d := range []*directory{here, there} {
				if _, err := w.authority.Issue(d.id.Dir(), d.name, pki.Leaf{}); err != nil {
					t.Fatal(err)
				}
				if _, err := d.id.Reload(); err != nil {
					t.Fatal(err)
				}
			}
		}
		if err := errors.Join(<-slow, m.Shutdown(ctx)); err != nil {
			t.Error(err)
		}
		testwait.For(t, "all pushes arrive", func() bool { return pushed.Load() == sent })
		if handled.Load() != sent || long.Load() != 1 {
			t.Errorf("sent %d messages, handled %d and the long one %d times; want each handled once", sent, handled.Load(), long.Load())
		}
		if lost := m.Stats().Lost; lost > 1 { // the connection of the long message
			t.Errorf("%d connections were lost instead of replaced gracefully, want at most 1", lost)
		}
	})
}

// A revoked node loses its connections in both directions, and gets no new connection or relay.
func TestRevoked(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w := newSecured(t)
		there := w.listen(t, "node2", echo, unicast.Config{})
		w.listen(t, "node3", echo, unicast.Config{})
		d := w.node(t, "node1")
		m := listen(t, d, echo, unicast.Config{})
		ctx := within(t)
		if err := errors.Join(m.Send(ctx, "node2", "x", nil), there.Send(ctx, "node1", "x", nil), m.Send(ctx, "node3", "x", nil)); err != nil {
			t.Fatal(err)
		}
		revoke(t, d.id, "node2")
		testwait.For(t, "the connections close on both sides", func() bool {
			return m.Stats().Connections == 1 && m.Stats().RepListener.Pipes == 0 && there.Stats().Connections == 0
		})
		wantFailure(t, m.Send(ctx, "node2", "x", nil), unicast.NotDelivered, unicast.ErrIdentity, identity.ErrRevoked)
		wantFailure(t, there.Send(ctx, "node1", "x", nil), unicast.NotDelivered, unicast.ErrIdentity)
		if err := m.Send(ctx, "node3", "x", nil); err != nil {
			t.Errorf("Send to an unrevoked node: %v", err)
		}
		if s := m.Stats(); s.Lost > 1 || s.Relay.Sent > 0 {
			t.Errorf("got stats %+v, want at most one lost connection and nothing relayed", s)
		}
	})
}

// Messages that the policy forbids fail with ErrForbidden and are counted. Pings and a node's messages to itself are
// always allowed.
func TestPolicy(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w := newSecured(t)
		mux := unicast.NewMux()
		mux.Route("*", echo)
		mux.RouteStream("*", unicast.StreamHandlerFunc(func(ctx context.Context, s *unicast.Stream) error { return nil }))
		there := listen(t, w.node(t, "node2", pki.FilePolicy, "node:node1 send,stream orders.*\ntag:role=admin push,request *\n"), mux, unicast.Config{})
		m := w.listen(t, "node1", echo, unicast.Config{})
		d := w.world.node("boss")
		d.id = w.identity(t, "boss", pki.Leaf{Tags: map[string]string{"role": "admin"}})
		boss := listen(t, d, echo, unicast.Config{})
		ctx := within(t)
		request := func(m *unicast.Messenger, topic string) error {
			_, err := m.Request(ctx, "node2", topic, nil)
			return err
		}
		stream := func(m *unicast.Messenger, topic string) error {
			s, err := m.Stream(ctx, "node2", topic)
			if err != nil {
				return err
			}
			return s.Close()
		}
		if err := errors.Join(m.Send(ctx, "node2", "orders.new", nil), stream(m, "orders.new"), request(boss, "x")); err != nil {
			t.Errorf("an allowed call failed: %v", err)
		}
		for _, err := range []error{m.Send(ctx, "node2", "x", nil), request(m, "orders.new"), stream(m, "x"), boss.Send(ctx, "node2", "x", nil), stream(boss, "x")} {
			wantFailure(t, err, unicast.NotDelivered, unicast.ErrForbidden)
		}
		if _, err := m.Ping(ctx, "node2"); err != nil {
			t.Errorf("ping: %v", err)
		}
		if err := errors.Join(m.Push(ctx, "node2", "x", nil), boss.Push(ctx, "node2", "x", nil)); err != nil {
			t.Error(err)
		}
		testwait.For(t, "one push is refused", func() bool { return there.Stats().Push.Forbidden == 1 && there.Stats().Push.Handled == 1 })
		if s := there.Stats(); s.Send.Forbidden != 2 || s.Request.Forbidden != 1 {
			t.Errorf("got sends %+v and requests %+v, want 2 and 1 forbidden", s.Send, s.Request)
		}
		if err := there.Send(ctx, "node2", "anything", nil); err != nil {
			t.Errorf("to itself: %v", err)
		}
	})
}

// Many concurrent commands may present the same certificate without displacing each other.
func TestOneCertificateMayHaveManyConnections(t *testing.T) {
	t.Parallel()
	w := newSecured(t)
	w.listen(t, "node2", echo, unicast.Config{})
	cfg := sp.Config{Identity: w.identity(t, "alice", pki.Leaf{}), Node: "node2", Logger: silent}
	for range 32 {
		conn, err := sp.DialRequestConn(within(t), w.url("node2", unicast.ServiceRep), cfg)
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
	}
}

// A message is handled, its connection breaks, and a new policy forbids the retry. The outcome must be Unknown, not
// NotDelivered.
func TestForbiddenRetryHasUnknownOutcome(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w := newSecured(t)
		d := w.node(t, "node2")
		var p *proxy
		listen(t, d, on(func(context.Context, unicast.Message) ([]byte, error) {
			write(t, filepath.Join(d.id.Dir(), pki.FilePolicy), "node:* send y\n")
			_, err := d.id.Reload()
			p.kill()
			return nil, err
		}), unicast.Config{})
		p = newProxy(t, strings.TrimPrefix(w.url("node2", unicast.ServiceRep), "tls+tcp://"))
		w.change("node2", func(at *nodeState) { at.services[unicast.ServiceRep] = "tls+tcp://" + p.addr })
		m := w.listen(t, "node1", nil, unicast.Config{})
		wantFailure(t, m.Send(within(t), "node2", "x", nil), unicast.Unknown, unicast.ErrForbidden)
		wantFailure(t, m.Send(within(t), "node2", "x", nil), unicast.NotDelivered, unicast.ErrForbidden)
	})
}

// Programs that are not nodes need an explicitly enabled plain endpoint, and their messages have no sender name.
func TestPlainEndpointIsOptInAndAnonymous(t *testing.T) {
	t.Parallel()
	w := newSecured(t)
	w.listen(t, "node1", whoami, unicast.Config{})
	w.listen(t, "node2", whoami, unicast.Config{Plain: unicast.PlainOn})
	if url := w.url("node1", unicast.ServicePlainRep); url != "" {
		t.Errorf("node1 offers the plain endpoint %s, want none", url)
	}
	url := w.url("node2", unicast.ServicePlainRep)
	conn, err := sp.DialRequestConn(within(t), url, spConfig(t, sp.Config{}))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	if reply, err := conn.Request(within(t), []byte("hello")); err != nil || string(reply) != "perhaps " {
		t.Errorf("got %q, %v; want an unproven, empty sender", reply, err)
	}
	if _, err := sp.DialRequestConn(within(t), strings.Replace(w.url("node2", unicast.ServiceRep), "tls+", "", 1), spConfig(t, sp.Config{})); err == nil {
		t.Error("the endpoint for nodes accepted a connection without TLS")
	}
}

// Certificates are reloaded under load, and every acknowledged message is handled once. PARLEY_TEST_COUNT sets the
// number of reloads.
func TestReloads(t *testing.T) {
	simulated(t, func(t *testing.T) {
		reloads := testwait.Count(10)
		const senders = 10
		w := newSecured(t)
		var mu sync.Mutex
		handled := make(map[string]int)
		there, here := w.node(t, "node2"), w.node(t, "node1")
		listen(t, there, on(func(_ context.Context, m unicast.Message) ([]byte, error) {
			mu.Lock()
			defer mu.Unlock()
			handled[string(m.Body)]++
			return nil, nil
		}), unicast.Config{})
		m := listen(t, here, nil, unicast.Config{})
		over := make(chan struct{})
		var acknowledged [senders]atomic.Int64
		sum := func() (n int64) {
			for i := range acknowledged {
				n += acknowledged[i].Load()
			}
			return n
		}
		var sending sync.WaitGroup
		for i := range senders {
			sending.Go(func() {
				tick := time.NewTicker(senders * time.Millisecond) // 1,000 a second in all
				defer tick.Stop()
				for {
					select {
					case <-tick.C:
					case <-over:
						return
					}
					if err := m.Send(within(t), "node2", "x", fmt.Append(nil, i, acknowledged[i].Load())); err != nil {
						t.Error(err)
						return
					}
					acknowledged[i].Add(1)
				}
			})
		}
		for range reloads {
			for _, d := range []*directory{here, there} {
				if _, err := w.authority.Issue(d.id.Dir(), d.name, pki.Leaf{}); err != nil {
					t.Fatal(err)
				}
				if changed, err := d.id.Reload(); !changed || err != nil {
					t.Fatalf("Reload = %v, %v; want true, nil", changed, err)
				}
			}
			before := sum()
			testwait.For(t, "more messages are acknowledged", func() bool { return sum() >= before+20 })
		}
		close(over)
		sending.Wait()
		for i := range acknowledged {
			for n := range acknowledged[i].Load() {
				if times := handled[fmt.Sprint(i, n)]; times != 1 {
					t.Errorf("message %d of sender %d was acknowledged and handled %d times, want once", n, i, times)
				}
			}
		}
		if s := m.Stats(); s.Dials != 1 || s.Lost > 0 {
			t.Errorf("got %d dials and %d lost connections, want 1 and 0", s.Dials, s.Lost)
		}
	})
}

func TestTopicSuggestionsRespectThePolicy(t *testing.T) {
	w := newSecured(t)
	mux := unicast.NewMux()
	mux.Route("orders.new", echo)
	mux.Route("borders.new", echo)
	listen(t, w.node(t, "node2", pki.FilePolicy, "node:node1 send orders.*\n"), mux, unicast.Config{})
	err := w.listen(t, "node1", nil, unicast.Config{}).Send(within(t), "node2", "orders.now", nil)
	if e := wantFailure(t, err, unicast.NotDelivered); !strings.HasSuffix(e.Err.Error(), `did you mean "orders.new"?`) {
		t.Error(err)
	}
}
