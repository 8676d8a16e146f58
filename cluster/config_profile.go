package cluster

import (
	"time"

	"github.com/hashicorp/memberlist"
)

// Profile is a set of gossip and failure detection timings for a type of network.
type Profile string

const (
	LAN   Profile = "lan"   // a single data center; detects a failure in about 6 s
	WAN   Profile = "wan"   // high-latency or lossy links; about 40 s
	Local Profile = "local" // loopback and tests; about 3 s
)

type profile struct {
	memberlist memberlist.Config

	publishGap time.Duration // minimum interval between metadata updates, after an initial burst

	queryTimeout time.Duration // timeout of a service query, and of a liveness check without certificates

	dial      time.Duration // timeout of one exchange with a seed
	retryDial time.Duration // timeout of a background exchange, and of a liveness check with certificates
	joinGrace time.Duration // how long Join waits for the other seeds once one has admitted the node

	rejoinMin        time.Duration // bounds of the backoff between rejoin attempts
	rejoinMax        time.Duration
	recheck          time.Duration // how often seeds that are not members are resolved again
	suspendThreshold time.Duration // a timer that fires this late indicates that the process was suspended
}

// profiles returns the timings of a Profile. They differ from memberlist's defaults as follows:
//   - No compression. Metadata is small and binary, and LZW takes most of the CPU of a large join.
//   - A deeper handoff queue. The default of 1,024 overflows when hundreds of nodes join at once.
//   - SuspicionMaxTimeoutMult 3. The default doubles the time to detect several failures in a small cluster.
//   - Frequent state exchanges, which deliver the refutations and broadcasts that gossip missed.
//     gossip_antientropy.go skips the unnecessary ones.
//
// gossip_timing.go adapts the timings to the size of the cluster.
func profiles(name Profile) (p profile, ok bool) {
	c := memberlist.DefaultLANConfig()
	switch name {
	case LAN, "":
		c.PushPullInterval = 5 * time.Second
		c.SuspicionMaxTimeoutMult = 3
		p = profile{
			publishGap:       time.Second,
			queryTimeout:     time.Second,
			dial:             5 * time.Second,
			retryDial:        2 * time.Second,
			joinGrace:        time.Second,
			rejoinMin:        500 * time.Millisecond,
			rejoinMax:        8 * time.Second, // with jitter, a partition heals within 10 s
			recheck:          time.Minute,
			suspendThreshold: 5 * time.Second,
		}
	case WAN:
		c = memberlist.DefaultWANConfig()
		c.PushPullInterval = 30 * time.Second
		c.SuspicionMaxTimeoutMult = 3
		p = profile{
			publishGap:       2 * time.Second,
			queryTimeout:     3 * time.Second,
			dial:             15 * time.Second,
			retryDial:        8 * time.Second,
			joinGrace:        3 * time.Second,
			rejoinMin:        time.Second,
			rejoinMax:        20 * time.Second,
			recheck:          2 * time.Minute,
			suspendThreshold: 20 * time.Second,
		}
	case Local:
		// memberlist's DefaultLocalConfig is unsuitable. It halves the retransmissions, which loses broadcasts, and
		// its TCPTimeout of 1 s is too short for a busy machine.
		c.PushPullInterval = 5 * time.Second
		c.SuspicionMaxTimeoutMult = 2
		c.ProbeInterval = 500 * time.Millisecond
		c.ProbeTimeout = 300 * time.Millisecond
		c.GossipInterval = 100 * time.Millisecond
		c.GossipToTheDeadTime = 15 * time.Second
		// Limit a probe to 2 s, which also limits how long memberlist takes to shut down.
		c.AwarenessMaxMultiplier = 4
		p = profile{
			publishGap:       200 * time.Millisecond,
			queryTimeout:     500 * time.Millisecond,
			dial:             5 * time.Second,
			retryDial:        time.Second,
			joinGrace:        500 * time.Millisecond,
			rejoinMin:        200 * time.Millisecond,
			rejoinMax:        2 * time.Second,
			recheck:          5 * time.Second,
			suspendThreshold: 3 * time.Second,
		}
	default:
		return p, false
	}
	c.EnableCompression = false
	c.HandoffQueueDepth = 8192
	p.memberlist = *c
	return p, true
}

// MinMTU is the smallest valid Config.MTU. A packet of this size can hold any member's record.
const MinMTU = 1000

// Sizes of the overhead that is added to a gossip packet beyond memberlist's UDPBufferSize.
const (
	checksumSize = 5
	headersIPv4  = 20 + 8 // IP and UDP headers
	headersIPv6  = 40 + 8
)

func (s *settings) fitMTU(bufferSize int) int {
	if s.MTU == 0 {
		return bufferSize
	}
	return min(bufferSize, s.MTU-headersIPv6-checksumSize)
}

// packetSize returns the maximum number of bytes that memberlist puts into a packet.
func (s *settings) packetSize() int { return s.untuned.UDPBufferSize }
