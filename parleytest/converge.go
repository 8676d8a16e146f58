package parleytest

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/parley-mesh/parley/cluster"
)

const (
	pollTime = 10 * time.Millisecond
	joinTime = 10 * time.Second // time for the code under test to start its node and join
)

// Converge waits until membership has converged: each running node lists exactly the running nodes in its partition as
// alive, with their current tags and services. Nodes that fetch services on demand are made to fetch them. Services
// that a node ignores because of their host address are not waited for.
//
// The code under test has ten seconds to start and join the nodes configured with [Cluster.Config]. After
// that, Converge ignores those that have not contacted any other node.
func (c *Cluster) Converge() {
	c.t.Helper()
	for end := time.Now().Add(joinTime); c.awaitsJoin() && time.Now().Before(end); {
		time.Sleep(pollTime)
	}
	c.waitForViews(func(a, b *host) bool { return a.hasJoined() && (b.hasJoined() || !b.running()) })
}

func (c *Cluster) awaitsJoin() bool {
	hosts := slices.Collect(maps.Values(c.hosts))
	return slices.ContainsFunc(hosts, func(h *host) bool {
		switch {
		case !h.mayRun() || h.hasJoined():
			return false
		case h.node() == nil:
			return !h.instance.bare
		}
		return slices.ContainsFunc(hosts, func(other *host) bool { return other != h && c.reaches(h, other) })
	})
}

// hasJoined reports whether parleytest has joined the host's latest instance to the cluster, or the instance has seen
// another node.
func (h *host) hasJoined() bool {
	n := h.node()
	return n != nil && (h.instance.joins || slices.ContainsFunc(n.gossip.Members(), func(m cluster.Member) bool {
		return m.Name != n.gossip.Name()
	}))
}

// waitForViews waits until node a has an accurate view of node b, for every pair for which chosen returns true.
func (c *Cluster) waitForViews(chosen func(a, b *host) bool) {
	c.t.Helper()
	for end := time.Now().Add(hangTime); ; time.Sleep(pollTime) {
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
			if a == b || !a.running() || b.node() == nil || b.node().gossip.Name() != name || !chosen(a, b) {
				continue
			}
			truth, _ := b.node().gossip.Member(name)
			_ = a.node().gossip.FetchServices(context.Background(), name, "") // a failure leaves the record outdated
			seen, listed := a.node().gossip.Member(name)
			alive := listed && seen.Status == cluster.Alive
			switch reached := c.reaches(a, b); {
			case truth.Observer: // observers are not listed
			case alive && !reached:
				return fmt.Sprintf("%s still lists %s as alive", viewer, name)
			case !alive && reached:
				return fmt.Sprintf("%s does not list %s as alive", viewer, name)
			case alive && (seen.Instance != truth.Instance || !maps.Equal(seen.Tags, truth.Tags) || !hasServices(a.node().gossip, seen, truth)):
				return fmt.Sprintf("%s has an outdated record of %s", viewer, name)
			}
		}
	}
	return ""
}

// hasServices reports whether seen, which is viewer's record of a node, has the same services as truth. It skips those
// that viewer ignores because of their host address.
func hasServices(viewer *cluster.Node, seen, truth cluster.Member) bool {
	allowed := maps.Clone(truth.Services)
	maps.DeleteFunc(allowed, func(service string, at cluster.Endpoint) bool {
		if _, listed := seen.Services[service]; listed {
			return false
		}
		_, err := viewer.Lookup(truth.Name, service)
		ignored, ok := errors.AsType[*cluster.LookupError](err)
		return ok && ignored.Elsewhere == at.URL
	})
	return maps.Equal(seen.Services, allowed)
}
