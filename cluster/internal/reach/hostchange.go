package reach

import (
	"context"
	"net/netip"
	"slices"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/conns"
	"github.com/parley-mesh/parley/cluster/internal/seeds"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/net/underlay"
)

// When the address of a node's host or advertised name changes, the node switches to the new address. It remains the
// same instance, so retried calls are still handled only once. memberlist cannot change a live node's address. It
// therefore keeps the initial address as an identifier, and the transport sends to the address in the record.

// These are the intervals at which addresses are polled.
const (
	addressPoll = 500 * time.Millisecond // usually costs one route lookup
	savingPoll  = 2 * time.Second        // replaces addressPoll on a leaf that saves power
	watchedPoll = time.Minute            // applies while the OS reports no change, to retry a failed address switch
	familyPoll  = 5 * time.Second        // for the other IP family's address; lists all interfaces
	namePoll    = 30 * time.Second       // queries DNS
)

// A member announces its new address repeatedly, because the network may not carry its packets immediately. If the
// outage outlasts these repeats, the rejoin loop reconnects the member.
const (
	moveRepeatGap = time.Second
	moveRepeats   = 30
)

func (re *Monitor) watchAddress(awaitPoll func() bool, next func(present netip.Addr) netip.Addr) {
	stopCheck := func() {}
	for awaitPoll() {
		present := re.addresses().local
		if ip := next(present); ip != present && re.moveTo(ip) {
			stopCheck()
			stopCheck = re.startCheckAfterMove()
		}
	}
	stopCheck()
}

func (re *Monitor) watchName() {
	re.watchAddress(func() bool { return await.Sleep(re.Ctx, namePoll) }, re.resolveAgain)
}

// watchHost tracks the host's addresses.
func (re *Monitor) watchHost() {
	listed := time.Now()
	re.watchAddress(re.host.polls(), func(present netip.Addr) netip.Addr {
		if time.Since(listed) >= familyPoll {
			re.updateOtherFamily()
			listed = time.Now()
		}
		return re.guessAgain(present)
	})
}

func (re *Monitor) guessAgain(present netip.Addr) netip.Addr {
	ip, guess := seeds.AdvertiseAddr(re.port.Network, re.port.Bound.Addr())
	if ip == present || !ip.IsValid() || ip.IsLoopback() {
		return present // unchanged, or the host is offline and may get the same address back
	}
	if simulated := underlay.HostOf(re.port.Network) != nil; simulated || present.IsLoopback() {
		return ip
	}
	if re.mayBeStopgap(present) && guess == seeds.DefaultRoute || !seeds.IsLocal(re.port.Network, present) {
		// The default route has come up, or the host has lost the current address.
		return ip
	}
	return present // keep the address if only the default route has changed, for example to a VPN
}

// mayBeStopgap reports whether the present address, such as docker0's, may have been chosen only because the network was
// down or the host was booting.
func (re *Monitor) mayBeStopgap(present netip.Addr) bool {
	re.Roster.RLock()
	defer re.Roster.RUnlock()
	return present != re.port.Advertise.Addr() || re.port.Guess != seeds.DefaultRoute && re.state != dialable
}

func (re *Monitor) resolveAgain(present netip.Addr) netip.Addr {
	ips, err := re.Advertise.Resolve(re.Ctx, re.Lookup)
	if err != nil {
		re.Log.Debug("cannot resolve the advertised name; keeping the current address", "err", err)
		return present
	}

	// Accept only a global address of the same IP family. A DNS response may briefly lack one family, and some
	// providers park names at loopback.
	i := slices.IndexFunc(ips, func(ip netip.Addr) bool { return ip.Is4() == present.Is4() && ip.IsGlobalUnicast() })
	if i < 0 || slices.Contains(ips, present) {
		return present
	}
	return ips[i]
}

func (re *Monitor) moveTo(ip netip.Addr) bool {
	from := re.Roster.Self().Addr
	err := re.Publisher.Update("move", func() error {
		lost := re.own
		if err := re.signLocked(addresses{local: ip}, re.Roster.IsLeaf()); err != nil {
			return err
		}
		re.Dialer.CloseConns(func(route conns.Route) bool {
			return !route.LeavesSite() && (route.Local == lost.local || route.Local == lost.other)
		})
		re.proven = scopeHost
		re.Moves.Publish(ip)
		re.Leaf.RedialLocked()
		if re.state.isLeaf() { // package leaf calls NoteMove later, when it reconnects to a home
			re.Dialer.ForgetAll()
			return nil
		}
		re.state = moved
		re.Dialer.NoteMove()
		return nil
	})
	if err != nil {
		re.Quiet.Warn("this node's address changed, and the new one cannot be announced; restart the node", "addr", from.String(), "new", ip.String(), "err", err)
		return false
	}
	re.Leaf.NoteNetworkChange()
	if !re.Roster.IsLeaf() {
		re.Log.Info("this node's address changed", "advertise", re.Roster.Self().Addr.String(), "before", from.String())
		re.Publisher.AnnounceRecord()
		re.Roster.RequestRejoin()
	}
	return true
}

// startCheckAfterMove requests dial-backs until one succeeds or a home accepts this node as a leaf. It also keeps
// announcing the move during that time.
func (re *Monitor) startCheckAfterMove() (stop func()) {
	ctx, stop := context.WithCancel(re.Ctx)
	re.Go(func() { re.repeatMove(ctx) })
	re.Go(func() {
		backoff := await.Backoff{Min: time.Second, Max: recheckMax}
		for !re.isReachable() && !re.Observer {
			if err := re.checkAtMember(ctx); err != nil && ctx.Err() == nil {
				re.Log.Warn("this node receives no inbound traffic at its new address; retrying", "err", err)
			}
			if !backoff.Sleep(ctx) {
				return
			}
		}
	})
	return stop
}

// repeatMove gossips a member's new address repeatedly. It stops after the first announcement that follows a
// successful dial-back, which shows that the network works.
func (re *Monitor) repeatMove(ctx context.Context) {
	for range moveRepeats {
		if !await.Sleep(ctx, moveRepeatGap) || re.Roster.IsLeaf() {
			return
		}
		reachable := re.isReachable()
		re.Publisher.GossipAgain()
		if reachable {
			return
		}
	}
}

// isReachable reports whether a member has dialed back or a home has accepted this node. A leaf that no home has
// accepted yet may still revert to a member.
func (re *Monitor) isReachable() bool {
	re.Roster.RLock()
	defer re.Roster.RUnlock()
	return re.state == dialable || re.Leaf.IsAdmittedLocked()
}
