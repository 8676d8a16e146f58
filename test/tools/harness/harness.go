// Package harness starts clusters for tests. A [Node] is a complete in-process node on loopback, with a cluster
// member, a messenger and a broadcaster. Inside [Simulate], time and the network are simulated.
//
//	nodes := harness.Start(t, 3, harness.Options{})
//	err := nodes[0].Mail.Send(t.Context(), "node2", "topic", []byte("hello"))
//	nodes[1].Kill()
//	harness.WaitConverged(t, nodes[0], nodes[2])
//
// A [Process] is a child process: the parley command on a [Machine], the test binary itself in a [Role], or any other
// program. A [Host] gives it a network namespace.
//
//	m := harness.NewMachine(t)
//	node1 := m.Agent("node1")
//	node2 := m.Agent("node2", "--join", node1.Addr)
//	node1.Parley("ping", "node2", "-c", "1").End(0)
//	node2.Kill()
//	node1.WaitStatus("failed", "node2")
//
// Everything is closed when the test ends, and the nodes' logs are shown if it failed. Each cluster gets a unique
// name, so that concurrent tests on one machine do not join each other.
package harness

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/parley-mesh/parley/broadcast"
	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/net/underlay"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/unicast"
)

// Options configures a cluster. The zero value is valid.
type Options struct {
	Prefix    string                              // node name prefix; the default gives node1 to nodeN
	Profile   cluster.Profile                     // default cluster.Local
	Key       []byte                              // gossip key
	Mail      func(node string) unicast.Handler   // returns each node's unicast handler; default Echo
	Cast      func(node string) broadcast.Handler // returns each node's broadcast handler; broadcasts are recorded even without one
	NoMailbox func(node string) bool              // selects nodes that only send, and offer no endpoint
	Cluster   func(*cluster.Config)               // final adjustments to each node's configuration
	Unicast   unicast.Config
	Broadcast broadcast.Config
}

// Echo is the default unicast handler. It replies with the body or, on the topic "fail", returns the body as an
// error.
var Echo = unicast.HandlerFunc(func(_ context.Context, m unicast.Message) ([]byte, error) {
	if m.Topic == "fail" {
		return nil, errors.New(string(m.Body))
	}
	return m.Body, nil
})

// A Node is an in-process node that records the messages it receives.
type Node struct {
	Name    string
	Cluster *cluster.Node
	Mail    *unicast.Messenger
	Cast    *broadcast.Broadcaster

	t       testing.TB
	opts    Options
	peers   *nodeSet
	log     *Log
	network underlay.Network // nil outside Simulate

	mu    sync.Mutex
	mails []unicast.Message
	casts []broadcast.Message
	gone  bool
}

// nodeSet holds the nodes of one cluster, so that a new or restarted node can find seeds.
type nodeSet struct {
	cluster string // cluster name

	mu    sync.Mutex
	nodes []*Node
}

func (k *nodeSet) add(n *Node) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.nodes = append(k.nodes, n)
}

func (k *nodeSet) seeds(n *Node) (addrs []string) {
	k.mu.Lock()
	defer k.mu.Unlock()
	for _, other := range k.nodes {
		if other != n && !other.isGone() && len(addrs) < 3 {
			addrs = append(addrs, other.Cluster.Addr())
		}
	}
	return addrs
}

// Start starts n nodes named node1 to nodeN on free loopback ports, joins them and waits until they have converged.
// When many nodes join concurrently, gossip may miss a pair, which push/pull takes a minute to repair, so Start
// rejoins such nodes.
//
// Each call uses a new cluster name. To merge clusters later, set the name in Options.Cluster.
func Start(t testing.TB, n int, opts Options) []*Node {
	t.Helper()
	k := &nodeSet{cluster: rand.Text()[:8]}
	nodes := make([]*Node, n)
	prefix := cmp.Or(opts.Prefix, "node")
	for i := range nodes {
		nodes[i] = start(t, fmt.Sprint(prefix, i+1), k, opts)
	}
	// Join concurrently, as the nodes of a real cluster do.
	var joins sync.WaitGroup
	for _, node := range nodes[1:] {
		joins.Go(func() { node.join(nodes[0].Cluster.Addr()) })
	}
	joins.Wait()
	for i := 1; i < 5 && !converged(nodes, 5*time.Second); i++ {
		for j, node := range nodes {
			if viewErrors(node, nodes) != nil {
				_ = node.tryJoin(nodes[(j+i)%n].Cluster.Addr()) // on failure, push/pull repairs it later
			}
		}
	}
	WaitConverged(t, nodes...)
	return nodes
}

// Add starts another node in n's cluster and joins it. It does not wait for the others to see it.
func (n *Node) Add(name string, opts Options) *Node {
	n.t.Helper()
	added := start(n.t, name, n.peers, opts)
	added.join(n.peers.seeds(added)...)
	return added
}

func start(t testing.TB, name string, k *nodeSet, opts Options) *Node {
	t.Helper()
	n := &Node{Name: name, t: t, opts: opts, peers: k, log: NewLog(t, name)}
	profile := cmp.Or(opts.Profile, cluster.Local)
	cfg := cluster.Config{Name: name, Cluster: k.cluster, Bind: "127.0.0.1:0", Profile: profile, Key: opts.Key, Logger: n.log.Logger}
	if opts.Cluster != nil {
		opts.Cluster(&cfg)
	}
	n.simulate(&cfg, &opts.Unicast)
	var err error
	if n.Cluster, err = cluster.Start(cfg); err != nil {
		t.Fatalf("start %s: %v", name, err)
	}
	t.Cleanup(n.Kill) // register before anything else can fail
	mail := n.handleMail()
	if opts.NoMailbox != nil && opts.NoMailbox(name) {
		mail = nil
	}
	opts.Unicast.Logger, opts.Broadcast.Logger = n.log.Logger, n.log.Logger
	if n.Mail, err = unicast.Listen(n.Cluster, mail, opts.Unicast); err != nil {
		t.Fatalf("open the mailbox of %s: %v", name, err)
	}
	if n.Cast, err = broadcast.Open(n.Cluster, n.Mail, n.handleCast(), opts.Broadcast); err != nil {
		t.Fatalf("open the broadcaster of %s: %v", name, err)
	}
	k.add(n)
	return n
}

func (n *Node) tryJoin(seeds ...string) error {
	ctx, cancel := context.WithTimeout(n.t.Context(), testwait.Limit)
	defer cancel()
	_, err := n.Cluster.Join(ctx, seeds...)
	return err
}

// join joins the seeds. It retries, because an attempt may fail on a loaded machine.
func (n *Node) join(seeds ...string) {
	n.t.Helper()
	err := n.tryJoin(seeds...)
	for range 3 {
		if err == nil {
			return
		}
		n.t.Logf("%s: join %v: %v", n.Name, seeds, err)
		err = n.tryJoin(seeds...)
	}
	if err != nil {
		n.t.Errorf("%s: join %v: %v", n.Name, seeds, err)
	}
}

func (n *Node) handleMail() unicast.Handler {
	var next unicast.Handler = Echo
	if n.opts.Mail != nil {
		next = n.opts.Mail(n.Name)
	}
	keep := unicast.HandlerFunc(func(ctx context.Context, m unicast.Message) ([]byte, error) {
		n.mu.Lock()
		n.mails = append(n.mails, m)
		n.mu.Unlock()
		return next.Handle(ctx, m)
	})
	if streams, ok := next.(unicast.StreamHandler); ok {
		return struct {
			unicast.Handler
			unicast.StreamHandler
		}{keep, streams}
	}
	return keep
}

func (n *Node) handleCast() broadcast.Handler {
	var next broadcast.Handler
	if n.opts.Cast != nil {
		next = n.opts.Cast(n.Name)
	}
	return broadcast.HandlerFunc(func(ctx context.Context, m broadcast.Message) error {
		n.mu.Lock()
		n.casts = append(n.casts, m)
		n.mu.Unlock()
		if next == nil {
			return nil
		}
		return next.HandleBroadcast(ctx, m)
	})
}

// Mails returns the unicast messages received so far, in order of arrival.
func (n *Node) Mails() []unicast.Message {
	n.mu.Lock()
	defer n.mu.Unlock()
	return append([]unicast.Message(nil), n.mails...)
}

// Casts returns the broadcasts received so far, in order of arrival.
func (n *Node) Casts() []broadcast.Message {
	n.mu.Lock()
	defer n.mu.Unlock()
	return append([]broadcast.Message(nil), n.casts...)
}

func (n *Node) isGone() bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.gone
}

func (n *Node) markGone() bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.gone {
		return false
	}
	n.gone = true
	return true
}

// Kill stops the node without notifying its peers, as a crash would. Gossip stops first, and then the other
// components close. Further calls do nothing.
func (n *Node) Kill() {
	if !n.markGone() {
		return
	}
	n.stop(n.Cluster.Close())
}

// Leave shuts the node down gracefully: it finishes the accepted messages, leaves the cluster, and closes.
func (n *Node) Leave() {
	n.t.Helper()
	if !n.markGone() {
		n.t.Fatalf("%s is gone already", n.Name)
	}
	ctx, cancel := context.WithTimeout(n.t.Context(), testwait.Limit)
	defer cancel()
	n.stop(n.Mail.Shutdown(ctx), n.Cluster.Leave(ctx), n.Cluster.Close())
}

// stop closes the messenger first, so that nothing more is sent, and then the broadcaster. It reports any errors,
// including errs.
func (n *Node) stop(errs ...error) {
	n.t.Helper()
	if n.Mail != nil {
		errs = append(errs, n.Mail.Close())
	}
	if n.Cast != nil {
		errs = append(errs, n.Cast.Close())
	}
	if err := errors.Join(errs...); err != nil {
		n.t.Errorf("%s: stop: %v", n.Name, err)
	}
}

// Restart kills the node if it is running, starts a new one with the same name on new ports, and joins it to the
// others. It does not wait for them to see it.
func (n *Node) Restart() *Node {
	n.t.Helper()
	n.Kill()
	return n.Add(n.Name, n.opts)
}
