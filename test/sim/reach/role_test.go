//go:build integration

package reach

import (
	"errors"
	"fmt"
	"io"
	"net/netip"
	"sync/atomic"
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/net/underlay"
	"github.com/parley-mesh/parley/internal/testutil/simnet"
	"github.com/parley-mesh/parley/test/tools/internet"
)

// threeAt starts three members at one site. The first is the seed of the others.
func (w *world) threeAt(site *simnet.Site) (nodes []*internet.Node) {
	nodes = append(nodes, w.Start("in1", at(site, 1)))
	for i := 2; i <= 3; i++ {
		nodes = append(nodes, w.Start(fmt.Sprint("in", i), at(site, i), seeds("10.0.0.1")))
	}
	return nodes
}

func TestOfficeStartsBeforeItsUplink(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		server := w.Start("server", w.server(1))
		site := w.site(2)
		site.SetUplink(simnet.Fault{Cut: true})
		office := w.threeAt(site)
		w.Must(office[0].Cluster.RetryJoin(public(1).String()))
		time.Sleep(5 * time.Second)
		site.SetUplink(internet.Uplink)
		for _, n := range office {
			w.Within(time.Minute, n.Name()+" becomes a leaf", func() bool { return isLeaf(n) })
		}
		w.wantTalk(w.Nodes...)
		w.wantNeverLeaves(server)

		server.Process.Kill()
		w.Within(2*time.Minute, "the cluster has a member again", func() bool { return !isLeaf(office[0]) })
		time.Sleep(30 * time.Second)
		w.wantTalk(office...)
	})
}

func TestMembersBehindABastionOrBalancerStayMembers(t *testing.T) {
	for _, door := range []string{"bastion", "balancer"} {
		t.Run(door, func(t *testing.T) {
			simulate(t, func(t *testing.T, w *world) {
				site := w.site(1)
				in := w.threeAt(site)
				if door == "bastion" {
					site.Map(public(9), private(1).Addr())
				} else {
					defer w.Net.Balance(gossip(public(9)), 7946, in[0].Host, in[1].Host, in[2].Host)()
				}
				w.Start("visitor", w.server(2), seedAt(9))
				time.Sleep(150 * time.Second)
				w.wantNeverLeaves(w.Nodes...)
				w.wantTalk(w.Nodes...)
			})
		})
	}
}

// blindVisitor starts a member that joins server 1 and afterward can no longer dial it.
func (w *world) blindVisitor() *internet.Node {
	var blind atomic.Bool
	dial := func(address string) string {
		if blind.Load() && address == gossip(public(1)).String() {
			return gossip(public(9)).String()
		}
		return address
	}
	visitor := w.Start("visitor", distorted{dial: dial}.on(w.server(3)), seedAt(1))
	time.Sleep(5 * time.Second)
	blind.Store(true)
	return visitor
}

func TestOneFailedDialBackDoesNotDemoteAHome(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		server := w.Start("server", w.server(1))
		laptop := w.Start("laptop", at(w.site(2), 20), seedAt(1))
		visitor := w.blindVisitor()
		w.Within(10*time.Minute, "the server logs the failed dial-back", func() bool { return hasLogged(server, "leaves depend on it") })
		visitor.Process.Kill()
		w.wantNeverLeaves(server)
		w.wantTalk(server, laptop)
	})
}

func TestDemotedServerOutlivesItsOnlyHome(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		server := w.Start("server", w.server(1))
		visitor := w.blindVisitor()
		w.Within(5*time.Minute, "the server becomes a leaf", func() bool { return isLeaf(server) })
		laptop := w.Start("laptop", at(w.site(2), 20), seedAt(1))
		w.wantTalk(server, laptop)
		visitor.Process.Kill()
		w.Within(2*time.Minute, "the server becomes a member", func() bool { return !isLeaf(server) })
		w.Within(time.Minute, "the laptop has a home", func() bool { return len(laptop.Cluster.Reach().Homes) > 0 })
		w.wantTalk(server, laptop)
	})
}

// tunnelEnd returns a host whose loopback port 17946 is tunneled to server 1.
func (w *world) tunnelEnd() (host internet.Machine, end func()) {
	host = at(w.site(2), 20)
	host.Host.AddBridge(netip.MustParsePrefix("127.0.0.1/8"))
	ssh := host.Host.Start()
	ln, err := ssh.Listen("127.0.0.1:17946")
	w.Must(err)
	go func() { // these goroutines end with the process
		for {
			near, err := ln.Accept()
			if err != nil {
				return
			}
			go func() {
				defer near.Close()
				if far, err := ssh.DialContext(w.T.Context(), gossip(public(1)).String()); err == nil {
					defer far.Close()
					underlay.Splice(near, far, io.Copy)
				}
			}()
		}
	}()
	return host, func() {
		_ = ln.Close()
		ssh.Kill()
	}
}

func throughTunnel(c *parley.Config) {
	c.Bind = "127.0.0.1:7946"
	c.Seeds = []string{"127.0.0.1:17946"}
}

func TestTunnelMakesALeaf(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		server := w.Start("server", w.server(1))
		host, end := w.tunnelEnd()
		defer end()
		if laptop := w.Start("laptop", host, throughTunnel); !isLeaf(laptop) || hasLogged(server, "loopback") {
			t.Error("the node did not join as a leaf, or the server logged its loopback address")
		}
	})
}

func TestTunnelWithoutIdentitiesFailsTheJoin(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.Start("server", w.server(1), noIdentity)
		host, end := w.tunnelEnd()
		defer end()
		if err := w.Prepare("laptop", host, throughTunnel, noIdentity).Join(t.Context()); !errors.Is(err, cluster.ErrLeafNeedsIdentity) {
			t.Error(err)
		}
	})
}
