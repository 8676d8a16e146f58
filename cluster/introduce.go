package cluster

import (
	"time"

	"github.com/parley-mesh/parley/cluster/internal/pace"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
)

// After servers restart with new addresses or empty disks, a leaf may be the only node that knows them all. It then
// looks for them itself, and introduces the homes that do not list each other.

// mustDial reports whether this leaf has to look for a member that departed at the given time. It relies on a home
// that was running then, because that home dials the member already.
func (h *homes) mustDial(name string, failed bool, since time.Time) bool {
	// The margin covers the delay of failure detection, and small offsets of the clocks.
	const margin = time.Minute
	n := h.node
	n.mu.RLock()
	defer n.mu.RUnlock()
	if len(h.conns) == 0 {
		return !failed // keep dials the failed members while the leaf has no home
	}
	for _, hc := range h.conns {
		home := n.table.Current(hc.name)
		if home != nil && n.table.Current(name) != nil && since.Sub(time.UnixMilli(int64(home.Epoch))) > margin {
			return false
		}
	}
	return true
}

// introductionRate limits the introductions of one home to another.
var introductionRate = pace.Rate{Every: 4 * time.Second, Burst: 2}

// introduce sends each home the signed records of the other homes that it does not list as alive. A home checks such a
// record by dialing the node, and then exchanges states with it. introduce reports whether any homes are apart.
func (h *homes) introduce() (apart bool) {
	h.node.mu.RLock()
	defer h.node.mu.RUnlock()
	return h.introduceLocked()
}

// introduceLocked is introduce while Node.mu is held.
func (h *homes) introduceLocked() (apart bool) {
	n := h.node
	// The table has the instance that a connection leads to once that home has sent its list.
	instanceOf := func(hc *homeConn) *roster.Record {
		if r := n.table.Current(hc.name); hc.listed && !hc.conn.IsLate() && r.Alive() && hc.vouches[r.Key] {
			return r
		}
		return nil
	}
	for _, hc := range h.conns {
		for _, otherConn := range h.conns {
			home, other := instanceOf(hc), instanceOf(otherConn)
			if home == nil || other == nil || hc.vouches[other.Key] {
				continue
			}
			apart = true
			if n.limiter.Allow("introduce "+home.Key+other.Key, introductionRate) {
				hc.conn.Send(wire.FrameMsg, wire.Addressed(home.Key, wire.UserMsg(wire.MsgRecord, other.Raw)))
			}
		}
	}
	return apart
}
