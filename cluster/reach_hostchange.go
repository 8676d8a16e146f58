package cluster

import (
	"context"
	"net/netip"
	"slices"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/conns"
	"github.com/parley-mesh/parley/cluster/internal/seeds"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/net/oswatch"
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

func (re *reachability) watchAddress(awaitPoll func() bool, next func(present netip.Addr) netip.Addr) {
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

func (re *reachability) watchName() {
	re.watchAddress(func() bool { return await.Sleep(re.node.ctx, namePoll) }, re.resolveAgain)
}

// watchHost tracks the host's addresses. firstGuess describes how the initial address was chosen.
func (re *reachability) watchHost(firstGuess string) {
	listed := time.Now()
	re.watchAddress(re.node.host.polls(), func(present netip.Addr) netip.Addr {
		if time.Since(listed) >= familyPoll {
			re.updateOtherFamily()
			listed = time.Now()
		}
		return re.guessAgain(present, firstGuess)
	})
}

func (re *reachability) guessAgain(present netip.Addr, firstGuess string) netip.Addr {
	n := re.node
	ip, guess := seeds.AdvertiseAddr(n.transport.Network, n.transport.Bound.Addr())
	if ip == present || !ip.IsValid() || ip.IsLoopback() {
		return present // unchanged, or the host is offline and may get the same address back
	}
	if simulated := underlay.HostOf(n.transport.Network) != nil; simulated || present.IsLoopback() {
		return ip
	}

	// The present address may be a stopgap, such as docker0's, chosen during boot or while the network was down.
	n.mu.RLock()
	isStopgap := present != n.transport.Advertise.Addr() || firstGuess != seeds.DefaultRoute && re.state != dialable
	n.mu.RUnlock()
	if isStopgap && guess == seeds.DefaultRoute || !seeds.IsLocal(n.transport.Network, present) {
		// The default route has come up, or the host has lost the current address.
		return ip
	}
	return present // keep the address if only the default route has changed, for example to a VPN
}

func (re *reachability) resolveAgain(present netip.Addr) netip.Addr {
	n := re.node
	ips, err := n.settings.advertise.Resolve(n.ctx, n.settings.hooks.lookup)
	if err != nil {
		n.log.Debug("cannot resolve the advertised name; keeping the current address", "err", err)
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

func (re *reachability) moveTo(ip netip.Addr) bool {
	n := re.node
	from := n.address()
	err := n.publisher.update("move", func() error {
		lost := re.own
		if err := re.signLocked(addresses{local: ip}, n.selfLocked().Leaf); err != nil {
			return err
		}
		n.dialer.closeConns(func(route conns.Route) bool {
			return !route.LeavesSite() && (route.Local == lost.local || route.Local == lost.other)
		})
		re.proven = scopeHost
		n.joiner.stopResponders()
		n.homeServer.dropAllLocked()
		n.presence.hangUpLocked()
		n.homes.clearDialStatesLocked()
		if re.state.isLeaf() { // a leaf calls noteMoveLocked later, when it reconnects to a home
			n.dialer.ForgetAll()
			re.moved.Notify()
			return nil
		}
		re.state = moved
		re.noteMoveLocked()
		return nil
	})
	if err != nil {
		n.quiet.Warn("this node's address changed, and the new one cannot be announced; restart the node", "addr", from.String(), "new", ip.String(), "err", err)
		return false
	}
	n.homes.noteNetworkChange()
	if !n.isLeaf() {
		n.log.Info("this node's address changed", "advertise", n.Addr(), "before", from.String())
		n.publisher.announceRecord()
		n.joiner.wakeRejoin()
	}
	return true
}

// startCheckAfterMove requests dial-backs until one succeeds or a home accepts this node as a leaf. It also keeps
// announcing the move during that time.
func (re *reachability) startCheckAfterMove() (stop func()) {
	n := re.node
	ctx, stop := context.WithCancel(n.ctx)
	n.spawn(func() { re.repeatMove(ctx) })
	n.spawn(func() {
		backoff := await.Backoff{Min: time.Second, Max: recheckMax}
		for !re.isReachable() && !n.settings.Observer {
			if err := re.checkAtMember(ctx); err != nil && ctx.Err() == nil {
				n.log.Warn("this node receives no inbound traffic at its new address; retrying", "err", err)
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
func (re *reachability) repeatMove(ctx context.Context) {
	for range moveRepeats {
		if !await.Sleep(ctx, moveRepeatGap) || re.node.isLeaf() {
			return
		}
		reachable := re.isReachable()
		re.node.publisher.gossipAgain()
		if reachable {
			return
		}
	}
}

// isReachable reports whether a member has dialed back or a home has accepted this node. A leaf that no home has
// accepted yet may still revert to a member.
func (re *reachability) isReachable() bool {
	n := re.node
	n.mu.RLock()
	defer n.mu.RUnlock()
	return re.state == dialable || n.homes.isAdmittedLocked()
}

// noteMoveLocked records an address change, and closes the connections to other sites, which use the old address.
// Connections within the site stay open, because they survive a change of the router's address. Node.mu is held.
func (re *reachability) noteMoveLocked() {
	re.moves++
	re.node.dialer.ForgetAll()
	re.moved.Notify()
	re.node.dialer.closeConns(conns.Route.LeavesSite)
}

// hostNetwork notifies a node's components when its host's links, addresses or routes change.
type hostNetwork struct {
	node    *Node
	watch   *oswatch.Watch
	changed await.Notifier
	known   []string // the latest result of describe; only run uses it

	peers    func() []netip.AddrPort // the addresses whose routes matter to a leaf
	onChange func()
}

// startHostNetwork returns a hostNetwork, which watches the OS only if needed is true and the node uses the real
// network.
func startHostNetwork(n *Node, needed bool, peers func() []netip.AddrPort, onChange func()) *hostNetwork {
	h := &hostNetwork{node: n, watch: new(oswatch.Watch), peers: peers, onChange: onChange}
	if needed && n.settings.wired().Network == nil {
		h.watch = oswatch.Network()
		n.spawn(h.run)
	}
	return h
}

func (h *hostNetwork) run() {
	n := h.node
	defer h.watch.Close()
	for {
		select {
		case <-h.watch.Changes():
			h.noteReport(h.describe())
		case <-n.ctx.Done():
			return
		}
	}
}

// describe summarizes the parts of the host's network that a leaf depends on, so that noteReport can ignore irrelevant
// OS notifications. It returns nil, so that none is ignored, if the OS watch has stopped or this node is a member. On a
// member, a needless notification causes no traffic.
func (h *hostNetwork) describe() []string {
	if !h.node.isLeaf() || !h.isWatched() {
		return nil
	}
	return seeds.DescribeNetwork(h.peers())
}

// noteReport forwards an OS notification unless the description is unchanged. The OS also reports renewed leases and
// irrelevant routes.
func (h *hostNetwork) noteReport(description []string) {
	if description != nil && slices.Equal(description, h.known) {
		return
	}
	h.known = description
	h.changed.Notify()
	h.onChange()
}

// isWatched reports whether the OS sends change notifications. If not, the node must poll.
func (h *hostNetwork) isWatched() bool { return h.watch.IsLive() }

// polls returns a function that waits until the host's addresses should be polled again, and returns false if the
// node stops. With OS notifications, frequent polling lasts only a few seconds after each change.
func (h *hostNetwork) polls() func() bool {
	n := h.node
	const settleTime = familyPoll + 2*time.Second // the margin covers the interface list's one-second cache
	changed := h.changed.Next()
	latest := time.Now()
	return func() bool {
		if h.isWatched() && time.Since(latest) > settleTime {
			select {
			case <-changed:
			case <-time.After(n.ticker.Until(watchedPoll)):
				return true
			case <-n.ctx.Done():
			}
		}
		if next := h.changed.Next(); next != changed {
			changed = next
			latest = time.Now()
		}
		period := addressPoll
		if n.savesPower() && !h.isWatched() {
			period = savingPoll
		}
		return await.Sleep(n.ctx, n.ticker.Until(period))
	}
}
