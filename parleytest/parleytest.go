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
//		err := parley.Send(t.Context(), shop, "billing", "invoice", 7) // matches parley.ErrFailed
//	})
//
// A service that starts its node itself gets its configuration from [Cluster.Config]:
//
//	go billing.Run(t.Context(), c.Config(parley.Config{Name: "billing"}))
//	c.Converge() // it has started and joined
//	c.Stop("billing")
//
// For programs that use package cluster alone, there are [Cluster.StartBare] and [Cluster.BareConfig].
//
// The nodes of [NewSecured] have identities, and [Cluster.SetDialable] puts one behind NAT.
//
// Simulated time stands still while a goroutine waits for a [sync.Mutex] or a [sync.Once]. So a test hangs if the
// code under test holds a contended one during a call that takes time. Besides calls that use the network, those are
// the calls that change what a node announces: entering or exiting a group, setting tags, subscribing, and offering
// a service. Make them outside the lock, or use a channel as the lock.
package parleytest

import (
	"log/slog"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"testing"
	"time"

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

type cut struct {
	separates func(a, b netip.Addr) bool
	partition bool // no third node reaches both sides
	heal      func()
}

// New returns an empty cluster that ends with the test. Its nodes write their
// warnings to the test's output, unless they have a logger of their own.
func New(t testing.TB) *Cluster {
	out := &output{t: t}
	log := slog.New(slog.NewTextHandler(out, &slog.HandlerOptions{Level: slog.LevelWarn}))
	c := &Cluster{t: t, net: simnet.New(1), log: log, hosts: make(map[string]*host), links: make(map[[2]string]func())}
	t.Cleanup(func() {
		out.close()
		passSimulatedTime() // for services that end with the test's context
		for _, h := range c.hosts {
			if h.instance != nil {
				h.instance.kill()
			}
		}
		passSimulatedTime()
	})
	return c
}

// passSimulatedTime lets goroutines end that wait for timers, as those of memberlist do. A bubble's clock,
// which starts in 2000, stops when its test ends.
func passSimulatedTime() {
	if time.Now().Year() < 2020 {
		time.Sleep(hangTime)
	}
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
	underlay.SP(&cfg, c.instanceOf(name).process)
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

// CutLink drops the packets between two nodes only. A third node then relays their connections.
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

// instanceOf returns the latest instance of a node. It rejects a name that only SetDialable has seen.
func (c *Cluster) instanceOf(name string) *instance {
	c.t.Helper()
	h := c.host(name)
	if h.instance == nil {
		c.t.Fatalf("parleytest: %s was never started; call Start or Config first", name)
	}
	return h.instance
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
