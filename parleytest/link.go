package parleytest

import (
	"net/netip"
	"time"

	"github.com/parley-mesh/parley/internal/simnet"
)

// Link describes the network between two nodes, alike in both directions. The zero value is
// the default: about a millisecond there and back, and no limit on the rate.
type Link struct {
	RoundTrip time.Duration // added to the default
	Rate      int64         // bits per second; 0: no limit
	Buffer    time.Duration // how long a packet waits while a transfer fills a link with a Rate
	Loss      float64       // share of the packets, from 0 to 1
}

// SetLink makes the link between two nodes far, thin or lossy, in place of what an earlier
// SetLink made of it. Heal does not undo it.
func (c *Cluster) SetLink(a, b string, link Link) {
	c.t.Helper()
	x, y := c.host(a).ip, c.host(b).ip
	c.setLink([2]string{min(a, b), max(a, b)}, link, func(from, to netip.Addr) bool {
		return from == x && to == y || from == y && to == x
	})
}

// SetLinks is SetLink for all pairs of nodes, later ones included. Each pair has the whole Rate.
// The effects of SetLink come on top.
func (c *Cluster) SetLinks(link Link) {
	c.setLink([2]string{}, link, func(from, to netip.Addr) bool { return from != to })
}

func (c *Cluster) setLink(pair [2]string, link Link, hits func(from, to netip.Addr) bool) {
	if undo := c.links[pair]; undo != nil {
		defer undo() // afterwards, so that queued bytes never meet a link without a limit
	}
	c.links[pair] = c.net.Add(simnet.Fault{Hits: hits, Latency: link.RoundTrip / 2, Rate: link.Rate, Buffer: link.Buffer, Loss: link.Loss})
}

// Traffic returns the bytes that all nodes have sent so far, gossip included, without the headers of TCP and UDP.
func (c *Cluster) Traffic() int { return c.net.Counts().Bytes }
