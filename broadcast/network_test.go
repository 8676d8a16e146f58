package broadcast

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/limit/budget"
	"github.com/parley-mesh/parley/internal/net/flush"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/test/tools/fakenode"
	"github.com/parley-mesh/parley/unicast"
)

// A network is an in-memory cluster, whose links can be partitioned. port_test.go has the gossip ports of its nodes.
// They compare their digests only when a Broadcaster or the test asks for it.
type network struct {
	t           testingT
	partitioned func(a, b string) bool // reports whether a link is partitioned; nil if none is

	mu    sync.Mutex
	rand  *rand.Rand
	nodes map[string]*fakeNode
	order []string
	peers map[*fakeNode]*wiring.GossipPeers // by the node that sees them
	sent  []transmission
}

type testingT interface {
	Helper()
	Fatal(args ...any)
	Cleanup(func())
}

func newNetwork(t testingT) *network {
	return &network{t: t, rand: rand.New(rand.NewPCG(1, 2)), nodes: make(map[string]*fakeNode), peers: make(map[*fakeNode]*wiring.GossipPeers)}
}

// A fakeNode is one member. It is the node and the Messenger of a Broadcaster.
type fakeNode struct {
	fakenode.Base
	plainMessenger

	net      *network
	name     string
	instance uint64
	all      *Broadcaster
	got      *recorder

	mailbox bool               // fixed before open
	id      *identity.Identity // fixed before open; nil if names are not authenticated

	portState

	mu              sync.Mutex
	down            bool
	reserved, clock func(context.Context, string, []byte) ([]byte, error)

	answering sync.WaitGroup
}

// plainMessenger has the methods of a Messenger that most tests do not care about. Its peers never shut down.
type plainMessenger struct{}

func (plainMessenger) RequestReserved(context.Context, string, string, []byte) ([]byte, error) {
	return nil, errNoListener
}

func (plainMessenger) StartReserved(context.Context, *wiring.Call, string, string, []byte, wiring.Completion, *flush.Batch) bool {
	return false
}

func (plainMessenger) Mailbox(context.Context, string, time.Duration) (uint64, bool) { return 0, false }
func (plainMessenger) IsLeaving(context.Context, string, uint64, error) (bool, bool) {
	return false, false
}
func (plainMessenger) Timeout() time.Duration                      { return 10 * time.Second }
func (plainMessenger) Budget() *budget.Budget                      { return budget.New(8 * maxQueuedBytes) }
func (plainMessenger) IsDeclined(error) bool                       { return false }
func (plainMessenger) NotSent(_ string, cause error) error         { return cause }
func (plainMessenger) ErrorFor(call *wiring.GossipCallError) error { return call }
func (plainMessenger) NoteIfShed(_, _ string, _ error)             {}
func (plainMessenger) NoteForbidden(_, _, _ string)                {}
func (plainMessenger) NoteHandled(string, error)                   {}

func (plainMessenger) ReplyFor(ctx context.Context, err error) (uint8, string) {
	return friend.Of(new(unicast.Messenger)).ReplyFor(ctx, err)
}

var open = broadcasterAPI{}.Open

var (
	errDown       error = downError{}
	errNoListener       = errors.New("no listener")
)

type downError struct{}

func (downError) Error() string    { return "node has failed" }
func (downError) NodeFailed() bool { return true }

// A remoteError is how SendReserved reports an error from the receiver's function.
type remoteError struct {
	node   string
	status wirefmt.Status
	text   string
}

func (e *remoteError) Error() string { return fmt.Sprintf("%s: %v: %s", e.node, e.status, e.text) }

// add starts a member with a Broadcaster whose handler is h, or a recorder if h is nil.
func (n *network) add(name string, h Handler, cfg Config) *fakeNode {
	n.t.Helper()
	f := n.member(name)
	if h == nil {
		h = f.got
	}
	f.open(h, cfg)
	return f
}

// member adds a member without a Broadcaster.
func (n *network) member(name string) *fakeNode {
	n.mu.Lock()
	defer n.mu.Unlock()
	f := &fakeNode{
		net: n, name: name, instance: n.rand.Uint64() | 1, got: &recorder{},
		mailbox: true,
	}
	if n.nodes[name] == nil {
		n.order = append(n.order, name)
	}
	n.nodes[name] = f
	clear(n.peers)
	n.t.Cleanup(f.close)
	return f
}

func (f *fakeNode) open(h Handler, cfg Config) {
	f.net.t.Helper()
	if cfg.Logger == nil {
		cfg.Logger = slog.New(slog.NewTextHandler(io.Discard, nil))
	}
	var err error
	if f.all, err = open(f, f, h, cfg); err != nil {
		f.net.t.Fatal(err)
	}
}

func (f *fakeNode) close() {
	if f.all != nil {
		f.all.Close()
	}
	f.answering.Wait()
}

// reach returns the named member, if it is reachable from f.
func (f *fakeNode) reach(name string) (*fakeNode, bool) {
	f.net.mu.Lock()
	defer f.net.mu.Unlock()
	to := f.net.nodes[name]
	if to == nil || to.isDown() || f.isDown() || f.net.partitioned != nil && f.net.partitioned(f.name, name) {
		return nil, false
	}
	return to, true
}

func (f *fakeNode) isDown() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.down
}

func (f *fakeNode) setDown() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.down = true
}

func (f *fakeNode) others() []string {
	f.net.mu.Lock()
	defer f.net.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(f.net.order), func(name string) bool {
		return name == f.name || f.net.nodes[name].isDown()
	})
}

func (f *fakeNode) Identity() *identity.Identity { return f.id }

func (f *fakeNode) Name() string     { return f.name }
func (f *fakeNode) Instance() uint64 { return f.instance }

func (f *fakeNode) Recipients(service string) map[string]bool {
	if service != "unicast-rep" {
		panic("asked for service " + service)
	}
	r := make(map[string]bool)
	for _, name := range f.others() {
		if to, ok := f.reach(name); ok {
			r[name] = to.mailbox
		}
	}
	return r
}

// WaitForNode supports only this node, and does not wait.
func (f *fakeNode) WaitForNode(ctx context.Context, node string, services ...string) error {
	if node != f.name || !slices.Equal(services, []string{"unicast-rep"}) {
		panic(fmt.Sprint("waits for ", node, services))
	}
	if f.mailbox {
		return nil
	}
	return context.Cause(ctx)
}

func (f *fakeNode) Reserve(topic string, fn func(context.Context, string, []byte) ([]byte, error)) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if topic == protocol.TopicBroadcastDown {
		return nil
	}
	if topic == protocol.TopicBroadcastClock {
		f.clock = fn
		return nil
	}
	if fn != nil && f.reserved != nil {
		return errors.New("topic is reserved already")
	}
	f.reserved = fn
	return nil
}

func (f *fakeNode) SendReserved(ctx context.Context, node, topic string, body []byte) error {
	to, ok := f.reach(node)
	if !ok {
		return errDown
	}
	to.mu.Lock()
	fn := map[string]func(context.Context, string, []byte) ([]byte, error){"$broadcast": to.reserved, protocol.TopicBroadcastClock: to.clock}[topic]
	to.mu.Unlock()
	if fn == nil {
		return errNoListener
	}
	answer := make(chan error, 1)
	f.answering.Go(func() {
		_, err := fn(f.asCallerOf(ctx, to), f.name, bytes.Clone(body))
		answer <- err
	})
	select {
	case <-ctx.Done():
		return ctx.Err()
	case err := <-answer:
		if err == nil {
			return nil
		}
		status := wirefmt.StatusHandlerError
		var s interface{ ReplyStatus() wirefmt.Status }
		if errors.As(err, &s) {
			status = s.ReplyStatus()
		}
		return &remoteError{node, status, err.Error()}
	}
}

// A recorder is a Handler that stores the messages that it receives.
type recorder struct {
	mu   sync.Mutex
	msgs []Message
}

func (r *recorder) HandleBroadcast(_ context.Context, m Message) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.msgs = append(r.msgs, m)
	return nil
}

func (r *recorder) bodies() []string {
	r.mu.Lock()
	defer r.mu.Unlock()
	var s []string
	for _, m := range r.msgs {
		s = append(s, string(m.Body))
	}
	slices.Sort(s)
	return s
}

func (r *recorder) last() Message {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.msgs[len(r.msgs)-1]
}
