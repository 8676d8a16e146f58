package netconn

import (
	"errors"
	"fmt"
	"time"

	"github.com/parley-mesh/parley/cluster"
)

// A connection has no heartbeat, because it carries only application data. Dead peers are detected through the member
// list instead.

const watchInterval = time.Second

// liveness tracks whether the instance at the other end of a Conn is alive. Only watch changes it after the
// handshake.
type liveness struct {
	instance uint64

	// wasListed is false until the instance appears in the member list, which an observer never does. Until then,
	// another instance with the same name does not imply that this one is gone.
	wasListed bool

	moved       time.Time // the result of lastActive at the last check
	silentSince time.Time // when the instance became both inactive and not alive; otherwise zero
}

// watch closes the connections whose peers are gone or no longer trusted.
func (n *Network) watch() {
	ticker := time.NewTicker(watchInterval)
	defer ticker.Stop()
	trust := trust{network: n, asked: make(map[string]time.Time)}
	for {
		trust.check()
		select {
		case <-ticker.C:
		case <-trust.changed:
		case <-n.ctx.Done():
			return
		}
		if n.stopWatchingIfEmpty() {
			return
		}
		n.checkAllLiveness()
	}
}

func (n *Network) stopWatchingIfEmpty() bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.watching = len(n.conns) > 0
	return !n.watching
}

func (n *Network) checkAllLiveness() {
	members := make(map[string]cluster.Member)
	isLeaf := n.node.IsLeaf(n.node.Name())
	for _, c := range n.allConns() {
		member, known := members[c.remote.Node]
		if !known {
			member, _ = n.node.Member(c.remote.Node)
			members[c.remote.Node] = member
		}
		if isLeaf || member.Leaf || c.spliced {
			// Keep the samples fresh. The cluster calls lastActivity when the homes are gone or a direct probe has
			// failed.
			c.lastActive()
		}
		if err := c.checkLiveness(member); err != nil {
			c.lose(err)
		}
	}
}

// checkLiveness returns an error if the peer counts as gone. member is zero if the peer's name is not listed.
func (c *Conn) checkLiveness(member cluster.Member) error {
	l := &c.liveness
	if member.Instance == l.instance {
		l.wasListed = true
	}
	var gone error
	switch {
	case !l.wasListed, l.instance == c.network.node.Instance():
	case member.Instance == l.instance && member.Status == cluster.Alive:
	case member.Instance == l.instance && member.Status == cluster.Left:
		gone = cluster.ErrLeft
	case member.Instance == l.instance:
		gone = cluster.ErrFailed
	case member.Instance != 0:
		return errors.New("the node has restarted")
	default:
		gone = cluster.ErrUnknownNode
	}
	if gone == nil {
		l.silentSince = time.Time{}
		return nil
	}
	if moved := c.lastActive(); moved.After(l.moved) || l.silentSince.IsZero() {
		l.moved, l.silentSince = moved, time.Now()
	}
	if limit := c.network.cfg.LostAfter; time.Since(l.silentSince) >= limit {
		return fmt.Errorf("%w, and no data has been transferred for %v", gone, limit)
	}
	return nil
}
