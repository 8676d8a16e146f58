package cluster

import "github.com/parley-mesh/parley/internal/await"

// A member can become undialable and keep its address: a firewall goes up, or a laptop gets the same address behind
// another router. Its own exchanges refute every suspicion, so it would stay listed as alive, and deaf.

// quietExchanges is for how many intervals of state exchanges no stream may arrive before a member doubts that it
// can be dialed. On average one arrives in each.
const quietExchanges = 12

// watchInbound has a member dial back when no node has dialed this one for a while.
func (n *Node) watchInbound() {
	quiet := quietExchanges * n.settings.profile.memberlist.PushPullInterval
	pauses := await.Backoff{Min: quiet, Max: max(quiet, recheckMax)}
	for {
		before := n.transport.Admitted.Load()
		if !await.Sleep(n.ctx, n.scaled(pauses.Next())) {
			return
		}
		if n.transport.Admitted.Load() != before || n.isLeaf() || len(n.checkers()) == 0 {
			pauses.Reset()
			continue
		}
		n.mu.Lock()
		n.reach.dialable = false
		n.mu.Unlock()
		if err := n.checkAtMember(n.ctx); err != nil && !n.stopping() {
			n.log.Warn("this node receives nothing any more; retrying", "err", err)
		}
	}
}
