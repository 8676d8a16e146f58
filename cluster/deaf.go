package cluster

import (
	"net/netip"

	"github.com/parley-mesh/parley/internal/await"
)

// A member can become undialable and keep its address: a firewall goes up, or a laptop gets the same address behind
// another router. Its own exchanges refute every suspicion, so it would stay listed as alive, and deaf.

// quietExchanges is for how many intervals of state exchanges no stream may arrive before a member doubts that it
// can be dialed. On average one arrives in each. Beyond 32 members memberlist exchanges less often, and healthy ones
// doubt now and then.
const quietExchanges = 12

// deafChecks is how many dial backs a member asks for before it becomes a leaf, which sends its own leaves away.
const deafChecks = 3

// watchInbound has a member dial back when no node has dialed this one for a while.
func (re *reach) watchInbound() {
	n := re.node
	quiet := quietExchanges * n.settings.profile.memberlist.PushPullInterval
	pauses := await.Backoff{Min: quiet, Max: max(quiet, recheckMax)}
	for {
		before := n.transport.Admitted.Load()
		if !await.Sleep(n.ctx, n.timing.scaled(pauses.Next())) {
			return
		}
		if n.transport.Admitted.Load() != before || n.isLeaf() || len(re.checkers()) == 0 {
			pauses.Reset()
			continue
		}
		if err := re.checkInbound(before); err != nil && !n.stopping() {
			n.log.Warn("this node receives nothing any more; retrying", "err", err)
		}
	}
}

// checkInbound makes a leaf of this member if no dial back arrives, and the count of inbound streams stays at admitted.
// It asks different members as far as there are any. It is no error if none can be asked.
func (re *reach) checkInbound(admitted uint64) error {
	n := re.node
	var failed *DialBackError
	var judge netip.AddrPort
	checkers := pick(re.checkers(), deafChecks)
	for i := 0; i < deafChecks && len(checkers) > 0; i++ {
		addr := checkers[i%len(checkers)]
		verdict, err := re.checkOwnAddress(n.ctx, addr)
		switch {
		case n.transport.Admitted.Load() != admitted || n.isLeaf():
			return nil
		case err != nil:
		case verdict.Cause == nil:
			return re.applyVerdict(n.ctx, addr, verdict)
		default:
			failed, judge = verdict, addr
		}
	}
	if failed == nil {
		return nil
	}
	n.mu.Lock()
	re.dialable = false
	n.mu.Unlock()
	return re.applyVerdict(n.ctx, judge, failed)
}
