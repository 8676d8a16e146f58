package cluster

import (
	"errors"
	"fmt"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/control"
	"github.com/parley-mesh/parley/cluster/internal/roster"
)

// A leaf with Config.SavePower rests between its beats. Its hello tells each home for how long. Whenever it needs its
// homes or has a reason to doubt them, it beats at once, and then judges them as fast as any leaf does.

// restBeat is the time between the beats of such a leaf. It is within the maxBeat of every release, and within the
// 30 s after which strict routers and proxies forget a connection.
const restBeat = 24 * time.Second

// checkSavePower rejects the setting for a node that can never be a leaf.
func (s *settings) checkSavePower() error {
	switch {
	case !s.SavePower:
		return nil
	case s.Leaf == LeafNever:
		return errors.New("is for a leaf, and this node is configured never to be one; leave one of the two out")
	case s.identity == nil:
		return fmt.Errorf("is for a leaf, and %w; %s", ErrLeafNeedsIdentity, adviceIdentity)
	}
	return nil
}

// savesPower reports whether this node is such a leaf now.
func (n *Node) savesPower() bool { return n.settings.SavePower && n.isLeaf() }

// leafSavesPower reports whether r is a leaf of this node that saves power. Node.mu is not held.
func (hs *homeServer) leafSavesPower(r *roster.Record) bool {
	if !r.Leaf {
		return false
	}
	hs.node.mu.RLock()
	defer hs.node.mu.RUnlock()
	return hs.beatOfLocked(r.Key) >= restBeat
}

// controlPace returns the pace of a new control connection to a home.
func (t *timing) controlPace() control.Pace {
	pace := control.Pace{Rhythm: t.rhythm}
	if t.node.savesPower() {
		pace.Rest = restBeat
	}
	return pace
}

// checkLocked has a leaf that saves power find out now whether its homes still answer. Node.mu is held.
func (h *homes) checkLocked() {
	for _, hc := range h.conns {
		hc.conn.Check()
	}
}
