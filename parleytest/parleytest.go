// Package parleytest runs a Parley cluster in the memory of a test.
//
// The nodes are real; only the network is simulated, so a test can kill nodes
// and cut or slow down links without ports or privileges. Inside a [testing/synctest] bubble
// time is simulated, too, and waiting for a failure to be detected costs nothing:
//
//	synctest.Test(t, func(t *testing.T) {
//		c := parleytest.New(t)
//		shop := c.Start(parley.Config{Name: "shop"})
//		c.Start(parley.Config{Name: "billing", Handler: mux})
//		c.Kill("billing")
//		c.Converge()
//		err := shop.Mail.Send(t.Context(), "billing", "invoice", nil) // matches cluster.ErrFailed
//	})
//
// The nodes of [NewSecured] have identities, and [Cluster.SetDialable] puts one behind NAT.
package parleytest

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/simnet"
	"github.com/parley-mesh/parley/internal/underlay"
	"github.com/parley-mesh/parley/sp"
)

// hangTime is the time after which a wait fails the test.
const hangTime = 2 * time.Minute

// Cluster is a set of nodes, each on a simulated host of its own. Its methods
// fail the test on errors, so call them from the test's goroutine.
type Cluster struct {
	t     testing.TB
	net   *simnet.Network
	log   *slog.Logger
	hosts map[string]*host // by the name of the node
	cuts  []cut
	links map[[2]string]func() // undoes SetLink for a pair of names

	authority *authority // nil unless NewSecured made the cluster
}

type host struct {
	ip      netip.Addr
	process *simnet.Process
	node    *parley.Node // the latest instance that Start made

	endFirewall func() // nil: it can be dialed
}

func (h *host) gossipAddr() string { return netip.AddrPortFrom(h.ip, cluster.DefaultPort).String() }

func (h *host) running() bool {
	if h.node == nil {
		return false
	}
	select {
	case <-h.node.Cluster.Done():
		return false
	default:
		return true
	}
}

// mayRun is like running, but also true for a node of Config that was not killed.
func (h *host) mayRun() bool {
	return h.process != nil && !h.process.Killed() && (h.node == nil || h.running())
}

type cut struct {
	separates func(a, b netip.Addr) bool
	partition bool // no third node reaches both sides
	heal      func()
}

// New returns an empty cluster that ends with the test. Its nodes write their
// warnings to the test's output, unless they have a logger of their own.
func New(t testing.TB) *Cluster {
	out := &output{t: t}
	t.Cleanup(func() {
		out.close()
		// memberlist's goroutines end by timers, and a bubble's clock, which
		// starts in 2000, stops when its test ends.
		if time.Now().Year() < 2020 {
			time.Sleep(hangTime)
		}
	})
	log := slog.New(slog.NewTextHandler(out, &slog.HandlerOptions{Level: slog.LevelWarn}))
	return &Cluster{t: t, net: simnet.New(1), log: log, hosts: make(map[string]*host), links: make(map[[2]string]func())}
}

// Start starts a node and returns when it and the nodes that it can reach know
// each other. It sets Bind and Seeds; Name is required. To restart a node, start
// its name again after [Cluster.Kill] or [Cluster.Stop].
func (c *Cluster) Start(cfg parley.Config) *parley.Node {
	c.t.Helper()
	node, err := parley.Start(c.Config(cfg))
	if err != nil {
		c.t.Fatalf("parleytest: node %s: %v", cfg.Name, err)
	}
	c.t.Cleanup(func() {
		if err := node.Close(); err != nil {
			c.t.Errorf("parleytest: close %s: %v", cfg.Name, err)
		}
	})
	started := c.hosts[cfg.Name]
	started.node = node
	ctx, cancel := context.WithTimeout(context.Background(), hangTime)
	defer cancel()
	if err := node.Join(ctx); err != nil {
		c.t.Fatalf("parleytest: node %s: %v", cfg.Name, err)
	}
	c.waitForViews(func(a, b *host) bool { return (a == started || b == started) && c.reaches(a, b) })
	return node
}

// Config returns cfg placed on the simulated network, for code under test that
// calls [parley.Start] itself. That code ends the node, too. Kill and Cut work
// on such a node, but Converge does not wait for it.
func (c *Cluster) Config(cfg parley.Config) parley.Config {
	c.t.Helper()
	if cfg.Name == "" {
		c.t.Fatal("parleytest: Config.Name is required, also with an identity")
	}
	h := c.placeHost(cfg.Name)
	if h.running() {
		c.t.Fatalf("parleytest: %s is running; Kill or Stop it first", cfg.Name)
	}
	if c.authority != nil && cfg.Identity == "" && cfg.Cluster.Security == nil {
		dir, err := c.authority.identityOf(cfg.Name)
		if err != nil {
			c.t.Fatalf("parleytest: issue the identity of %s: %v", cfg.Name, err)
		}
		cfg.Identity = dir
	}
	h.process, h.node = c.net.Start(h.ip), nil
	cfg.Bind, cfg.Seeds = h.gossipAddr(), c.seedsFor(h)
	cfg.IgnoreSignals = true // os/signal does not work in a bubble
	if cfg.Logger == nil && cfg.Cluster.Logger == nil {
		cfg.Logger = c.log
	}
	underlay.Cluster(&cfg.Cluster, h.process)
	underlay.Unicast(&cfg.Mail, h.process)
	return cfg
}

// placeHost returns the host of a node, and makes it at the first call.
func (c *Cluster) placeHost(name string) *host {
	if c.hosts[name] == nil {
		network := byte(127) // only a secured node may listen beyond loopback
		if c.authority != nil {
			network = 10
		}
		i := len(c.hosts) + 1
		c.hosts[name] = &host{ip: netip.AddrFrom4([4]byte{network, 1, byte(i >> 8), byte(i)})}
	}
	return c.hosts[name]
}

// SP returns cfg placed on the host of the named node, for sockets of package sp.
func (c *Cluster) SP(name string, cfg sp.Config) sp.Config {
	c.t.Helper()
	underlay.SP(&cfg, c.startedHost(name).process)
	return cfg
}

// seedsFor returns a few other dialable hosts on each side of the partitions.
func (c *Cluster) seedsFor(h *host) (seeds []string) {
	const perSide = 3
	taken := make(map[bool]int)
	for _, name := range c.names() {
		other := c.hosts[name]
		if other == h || !other.mayRun() || !other.dialable() {
			continue
		}
		side := c.partitioned(h, other)
		if taken[side]++; taken[side] <= perSide {
			seeds = append(seeds, other.gossipAddr())
		}
	}
	return seeds
}

// Kill ends a node as kill -9 does: its connections are reset, and the other
// nodes list it as failed some seconds later. Kill waits for the node's
// handlers, whose contexts it cancels.
func (c *Cluster) Kill(name string) {
	c.t.Helper()
	h := c.startedHost(name)
	h.process.Kill()
	if h.node != nil {
		_ = h.node.Close() // reported at the end of the test
	}
}

// Stop ends a node as SIGTERM does, by [parley.Node.Shutdown].
func (c *Cluster) Stop(name string) {
	c.t.Helper()
	h := c.host(name)
	if h.node == nil {
		c.t.Fatalf("parleytest: %s was not started by Start; shut it down where it was", name)
	}
	ctx, cancel := context.WithTimeout(context.Background(), hangTime)
	defer cancel()
	if err := h.node.Shutdown(ctx); err != nil {
		c.t.Fatalf("parleytest: stop %s: %v", name, err)
	}
}

// Cut partitions the network: the named nodes reach each other, and no other
// node. Packets vanish without an error, as with a cut cable.
func (c *Cluster) Cut(names ...string) {
	c.t.Helper()
	inside := make(map[netip.Addr]bool)
	for _, name := range names {
		inside[c.host(name).ip] = true
	}
	c.addCut(true, func(a, b netip.Addr) bool { return inside[a] != inside[b] })
}

// CutLink drops the packets between two nodes only. A third node then relays their calls.
func (c *Cluster) CutLink(a, b string) {
	c.t.Helper()
	x, y := c.host(a).ip, c.host(b).ip
	c.addCut(false, func(a, b netip.Addr) bool { return a == x && b == y || a == y && b == x })
}

func (c *Cluster) addCut(partition bool, separates func(a, b netip.Addr) bool) {
	c.cuts = append(c.cuts, cut{separates, partition, c.net.Add(simnet.Fault{Hits: separates, Cut: true})})
}

// Heal undoes all cuts.
func (c *Cluster) Heal() {
	for _, cut := range c.cuts {
		cut.heal()
	}
	c.cuts = nil
}

// Converge waits until each running node lists as alive exactly the running nodes
// of its partition, with their present tags and services. Nodes that fetch
// services on demand are made to fetch them.
func (c *Cluster) Converge() {
	c.t.Helper()
	c.waitForViews(func(_, _ *host) bool { return true })
}

// waitForViews waits until, for each chosen pair, a's view of b is true.
func (c *Cluster) waitForViews(chosen func(a, b *host) bool) {
	c.t.Helper()
	for end := time.Now().Add(hangTime); ; time.Sleep(10 * time.Millisecond) {
		wrong := c.wrongView(chosen)
		if wrong == "" {
			return
		}
		if time.Now().After(end) {
			c.t.Fatalf("parleytest: after %v %s", hangTime, wrong)
		}
	}
}

func (c *Cluster) wrongView(chosen func(a, b *host) bool) string {
	for viewer, a := range c.hosts {
		for name, b := range c.hosts {
			if a == b || !a.running() || b.node == nil || !chosen(a, b) {
				continue
			}
			truth, _ := b.node.Cluster.Member(name)
			_ = a.node.Cluster.FetchServices(context.Background(), name, "") // a failure leaves the record outdated
			seen, listed := a.node.Cluster.Member(name)
			alive := listed && seen.Status == cluster.Alive
			switch reached := c.reaches(a, b); {
			case truth.Observer: // observers are not listed
			case alive && !reached:
				return fmt.Sprintf("%s still lists %s as alive", viewer, name)
			case !alive && reached:
				return fmt.Sprintf("%s does not list %s as alive", viewer, name)
			case alive && (seen.Instance != truth.Instance || !maps.Equal(seen.Tags, truth.Tags) || !maps.Equal(seen.Services, truth.Services)):
				return fmt.Sprintf("%s has an outdated record of %s", viewer, name)
			}
		}
	}
	return ""
}

func (c *Cluster) reaches(a, b *host) bool {
	return b.running() && !c.partitioned(a, b) && c.hasHome(b)
}

func (c *Cluster) partitioned(a, b *host) bool {
	return slices.ContainsFunc(c.cuts, func(cut cut) bool { return cut.partition && cut.separates(a.ip, b.ip) })
}

func (c *Cluster) names() []string { return slices.Sorted(maps.Keys(c.hosts)) }

func (c *Cluster) host(name string) *host {
	c.t.Helper()
	h := c.hosts[name]
	if h == nil {
		c.t.Fatalf("parleytest: there is no node %q, only %q", name, c.names())
	}
	return h
}

// startedHost is like host, but rejects a name that only SetDialable has seen.
func (c *Cluster) startedHost(name string) *host {
	c.t.Helper()
	h := c.host(name)
	if h.process == nil {
		c.t.Fatalf("parleytest: %s was never started; call Start or Config first", name)
	}
	return h
}

// output writes to a test until it ends. memberlist may log after its node has closed.
type output struct {
	mu sync.Mutex
	t  testing.TB // nil after close
}

func (o *output) Write(b []byte) (int, error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.t == nil {
		return len(b), nil
	}
	return o.t.Output().Write(b)
}

func (o *output) close() {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.t = nil
}
