//go:build integration

package paths

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/testutil/simnet"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/test/tools/internet"
	"github.com/parley-mesh/parley/unicast"
)

// A randomNetwork is a randomly generated topology, with a record of the messages that its nodes handled.
type randomNetwork struct {
	*world
	random  *rand.Rand
	sites   []*simnet.Site // sites that have laptops
	taken   map[*simnet.Site]int
	laptops map[*simnet.Host]bool

	mu      sync.Mutex
	handled map[string][]string // receivers by message body
}

// address returns the next free private address at a site. All sites use the same range.
func (d *randomNetwork) address(site *simnet.Site) string {
	d.taken[site]++
	return fmt.Sprintf("10.0.0.%d/24", d.taken[site])
}

func oneOf[T any](d *randomNetwork, all ...T) T { return all[d.random.IntN(len(all))] }

func (d *randomNetwork) anySite() *simnet.Site {
	if len(d.sites) == 0 || d.random.IntN(3) > 0 {
		d.sites = append(d.sites, d.Site(oneOf(d, simnet.NATDrops, simnet.NATRejects, simnet.NATRandom)))
		return d.sites[len(d.sites)-1]
	}
	return oneOf(d, d.sites...)
}

func (d *randomNetwork) machine(kind string) internet.Machine {
	switch kind {
	case "server":
		return d.Server()
	case "dual":
		return d.Server(fmt.Sprintf("2001:db8::%d/128", len(d.Nodes)+1))
	case "cloud":
		return d.Cloud(oneOf(d, "10.0.0.1/24", "10.0.0.2/24", "172.31.0.5/20"))
	case "forwarded":
		site := d.Site(simnet.NATDrops)
		d.sites = append(d.sites, site)
		m := internet.At(site, d.address(site))
		site.Forward(cluster.DefaultPort, netip.MustParseAddrPort("10.0.0.1:7946"))
		return m
	}
	site := d.anySite()
	m := internet.At(site, d.address(site))
	d.laptops[m.Host] = true
	return m
}

func (d *randomNetwork) start(name string, m internet.Machine) {
	seeds := d.Seeds
	if len(d.Nodes) > 0 && m.Site != nil && m.Site == d.Nodes[0].Site { // the router does not support hairpinning
		seeds = append(slices.Clone(seeds), "10.0.0.1")
	}
	d.Start(name, m, func(cfg *parley.Config) {
		cfg.Seeds = seeds
		cfg.Handler = unicast.HandlerFunc(func(_ context.Context, m unicast.Message) ([]byte, error) {
			d.mu.Lock()
			defer d.mu.Unlock()
			d.handled[string(m.Body)] = append(d.handled[string(m.Body)], name)
			return []byte(name), nil
		})
	})
	d.T.Logf("%s: %s at %v, seen as %v", time.Now().Format(time.TimeOnly), name, d.Nodes[len(d.Nodes)-1].Process.Addr(), m.Public)
}

// disturb applies one random fault to a node other than the seed, and returns when the fault is over.
func (d *randomNetwork) disturb() {
	n := oneOf(d, d.Running()[1:]...)
	what := oneOf(d, "restarts", "is cut off")
	if d.laptops[n.Host] {
		what = oneOf(d, what, "moves", "loses its uplink")
	}
	d.T.Logf("%s: %s %s", time.Now().Format(time.TimeOnly), n.Name(), what)
	outage := time.Duration(1+d.random.IntN(30)) * time.Second
	switch what {
	case "restarts":
		n.Process.Kill()
		_ = n.Close()
		d.start(n.Name(), n.Machine)
	case "is cut off":
		heal := d.Net.Add(simnet.Fault{HitsHosts: func(from, to *simnet.Host) bool { return from == n.Host || to == n.Host }, Cut: true})
		time.Sleep(outage)
		heal()
	case "moves":
		n.Site = d.anySite()
		n.Public = n.Site.Public()
		n.Host.MoveTo(n.Site, internet.Prefixes(d.address(n.Site))...)
		d.T.Logf("to %v, seen as %v", n.Process.Addr(), n.Public)
	case "loses its uplink":
		n.Site.SetUplink(simnet.Fault{Cut: true})
		time.Sleep(outage)
		n.Site.SetUplink(internet.Uplink)
	}
}

// sendDuring sends between random nodes while event runs, and checks that each reported outcome was accurate.
func (d *randomNetwork) sendDuring(event func()) {
	type sent struct {
		to  string
		err error
	}
	var outcomes sync.Map
	var senders sync.WaitGroup
	ctx, stop := context.WithCancel(d.T.Context())
	defer stop()
	for _, from := range d.Running() {
		to := oneOf(d, d.Running()...).Name()
		senders.Go(func() {
			for await.Sleep(ctx, 500*time.Millisecond) {
				body := fmt.Sprint(from.Name(), " ", time.Now())
				outcomes.Store(body, sent{to, from.Mail.Send(ctx, to, "hello", []byte(body))})
			}
		})
	}
	event()
	stop()
	senders.Wait()
	d.mu.Lock()
	defer d.mu.Unlock()
	for body, outcome := range outcomes.Range {
		s, handlers := outcome.(sent), d.handled[body.(string)]
		failure, failed := errors.AsType[*unicast.Error](s.err)
		switch {
		case len(handlers) > 0 && !slices.Equal(handlers, []string{s.to}),
			len(handlers) == 0 && s.err == nil,
			len(handlers) > 0 && failed && failure.Outcome == unicast.NotDelivered:
			d.T.Errorf("%q for %s was handled by %v, and its sender got %v", body, s.to, handlers, s.err)
		}
	}
}

// In any topology, all nodes list and can reach each other, with no configuration other than a seed.
func TestListedNodesAreReachedInRandomNetworks(t *testing.T) {
	for i := range testwait.Size(4, 150) {
		t.Run(fmt.Sprint(i), func(t *testing.T) {
			t.Parallel()
			internet.Simulate(t, func(t *testing.T, w *world) {
				d := &randomNetwork{
					world: w, random: testwait.Rand(t.Name()),
					taken: make(map[*simnet.Site]int), laptops: make(map[*simnet.Host]bool), handled: make(map[string][]string),
				}
				kinds := []string{"server", "dual", "cloud", "cloud", "forwarded"}
				for number := range 4 + d.random.IntN(4) {
					kind := oneOf(d, kinds...)
					d.start(fmt.Sprint(kind, number), d.machine(kind))
					kinds = append(kinds, "laptop", "laptop")
				}
				w.Settle()
				w.WantAllReached()
				for range 2 {
					d.sendDuring(func() {
						d.disturb()
						time.Sleep(15 * time.Second)
					})
					w.WantAllReached()
				}
			})
		})
	}
}
