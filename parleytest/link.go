package parleytest

import (
	"net/netip"
	"time"

	"github.com/parley-mesh/parley/internal/testutil/simnet"
)

// Link describes the latency, bandwidth and packet loss between two nodes. It applies equally to both
// directions. The zero value is the default: a round-trip time of about a millisecond and unlimited bandwidth.
type Link struct {
	RoundTrip time.Duration // latency added to the default round-trip time
	Rate      int64         // bandwidth in bits per second; 0 means unlimited
	Buffer    time.Duration // queuing delay of a packet while a transfer saturates a link with a Rate
	Loss      float64       // fraction of packets lost, from 0 to 1
}

// SetLink sets the latency, bandwidth and packet loss between two nodes, replacing any earlier SetLink for
// that pair. [Cluster.Heal] does not undo it.
func (c *Cluster) SetLink(a, b string, link Link) {
	c.t.Helper()
	x, y := c.host(a).ip, c.host(b).ip
	c.setLink([2]string{min(a, b), max(a, b)}, link, func(from, to netip.Addr) bool {
		return from == x && to == y || from == y && to == x
	})
}

// SetLinks is like [Cluster.SetLink] for all pairs of nodes, including nodes that start later. Each pair gets
// the full Rate. The effects of SetLink apply in addition.
func (c *Cluster) SetLinks(link Link) {
	c.setLink([2]string{}, link, func(from, to netip.Addr) bool { return from != to })
}

func (c *Cluster) setLink(pair [2]string, link Link, hits func(from, to netip.Addr) bool) {
	if undo := c.links[pair]; undo != nil {
		defer undo() // remove the old fault last, so that queued bytes never see an unlimited link
	}
	c.links[pair] = c.net.Add(simnet.Fault{Hits: hits, Latency: link.RoundTrip / 2, Rate: link.Rate, Buffer: link.Buffer, Loss: link.Loss})
}

// Traffic returns the total number of bytes that all nodes have sent, including gossip but excluding TCP and
// UDP headers.
func (c *Cluster) Traffic() int { return c.net.Counts().Bytes }
