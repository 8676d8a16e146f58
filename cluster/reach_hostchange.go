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

// A node follows its host or its advertised name to another address, and stays the same instance: calls in flight are
// retried and handled once. memberlist cannot change the address of a live node, so there the first address remains
// as a name, and the transport sends to the one in the record.

// How often the addresses are looked at.
const (
	addressPoll = 500 * time.Millisecond // usually takes one lookup of a route
	savingPoll  = 2 * time.Second        // in its place, for a leaf that saves power
	watchedPoll = time.Minute            // while the system reports no change; it repeats a move that has failed
	familyPoll  = 5 * time.Second        // lists the interfaces
	namePoll    = 30 * time.Second       // asks the name server
)

// A host may have its new address before the network carries its packets, so a member repeats the news. A longer
// outage is a partition, which rejoin mends.
const (
	moveRepeatGap = time.Second
	moveRepeats   = 30
)

// watchAddress moves the node to the address that next returns for the present one, until the node stops.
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

// watchName follows the name in Config.Advertise.
func (re *reachability) watchName() {
	re.watchAddress(func() bool { return await.Sleep(re.node.ctx, namePoll) }, re.resolveAgain)
}

// watchHost follows the addresses of the host. firstGuess says how the first one was chosen.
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

// guessAgain returns the address of the host that the node should have now.
func (re *reachability) guessAgain(present netip.Addr, firstGuess string) netip.Addr {
	n := re.node
	ip, guess := seeds.AdvertiseAddr(n.transport.Network, n.transport.Bound.Addr())
	if ip == present || !ip.IsValid() || ip.IsLoopback() {
		return present // or the host is offline, and may get the same address again
	}
	if simulated := underlay.HostOf(n.transport.Network) != nil; simulated || present.IsLoopback() {
		return ip
	}

	// A stopgap is an address such as that of docker0, taken at the boot or while the cable was out.
	n.mu.RLock()
	isStopgap := present != n.transport.Advertise.Addr() || firstGuess != seeds.DefaultRoute && re.state != dialable
	n.mu.RUnlock()
	if isStopgap && guess == seeds.DefaultRoute || !seeds.IsLocal(n.transport.Network, present) {
		// The default route has come up, or the host has lost the present address.
		return ip
	}
	return present // a VPN that takes the default route moves nothing
}

// resolveAgain returns the address that the name in Config.Advertise stands for now.
func (re *reachability) resolveAgain(present netip.Addr) netip.Addr {
	n := re.node
	ips, err := n.settings.advertise.Resolve(n.ctx, n.settings.hooks.lookup)
	if err != nil {
		n.log.Debug("cannot resolve the advertised name; keeping the current address", "err", err)
		return present
	}

	// An answer may lack one family for a moment, and some providers park a name at a loopback address.
	i := slices.IndexFunc(ips, func(ip netip.Addr) bool { return ip.Is4() == present.Is4() && ip.IsGlobalUnicast() })
	if i < 0 || slices.Contains(ips, present) {
		return present
	}
	return ips[i]
}

// moveTo makes ip this node's address, and reports whether it could.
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
		if re.state.isLeaf() { // it notes the move when a home has confirmed it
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

// startCheckAfterMove has members dial back until that has worked, or a home has taken this node as a leaf.
// For that time the move is announced again.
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

// repeatMove gossips a member's address until it has done so once after a dial back, which shows that the network works.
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

// isReachable reports whether a member has dialed back, or a home has taken this node. A leaf that none has taken
// yet may become a member again.
func (re *reachability) isReachable() bool {
	n := re.node
	n.mu.RLock()
	defer n.mu.RUnlock()
	return re.state == dialable || n.homes.isAdmittedLocked()
}

// noteMoveLocked closes the connections with other sites, which know this node by an address that it has lost. Those
// within the site outlast a new address of the router. Node.mu is held.
func (re *reachability) noteMoveLocked() {
	re.moves++
	re.node.dialer.ForgetAll()
	re.moved.Notify()
	re.node.dialer.closeConns(conns.Route.LeavesSite)
}

// hostNetwork tells a node's parts that the links, addresses or routes of its host have changed.
type hostNetwork struct {
	node    *Node
	watch   *oswatch.Watch
	changed await.Notifier
	known   []string // the latest result of describe; only run uses it

	peers    func() []netip.AddrPort // the addresses whose routes matter to a leaf
	onChange func()
}

// startHostNetwork watches only if needed, and only the system's network.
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

// describe returns what a leaf depends on in its host's network. It returns nil if every report counts: for a member,
// which sends nothing because of one, and at the end of the watch.
func (h *hostNetwork) describe() []string {
	if !h.node.isLeaf() || !h.isWatched() {
		return nil
	}
	return seeds.DescribeNetwork(h.peers())
}

// noteReport passes a report of the system on, unless the description has stayed the same. The system also reports
// renewed leases, and routes to other places.
func (h *hostNetwork) noteReport(description []string) {
	if description != nil && slices.Equal(description, h.known) {
		return
	}
	h.known = description
	h.changed.Notify()
	h.onChange()
}

// isWatched reports whether the system tells of changes. If not, they have to be polled for.
func (h *hostNetwork) isWatched() bool { return h.watch.IsLive() }

// polls returns a function that waits until the host's addresses are worth another look, and returns false when the
// node stops. In a watched network that is only for some seconds after each change.
func (h *hostNetwork) polls() func() bool {
	n := h.node
	const settleTime = familyPoll + 2*time.Second // the list of interfaces is cached for a second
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
		// Each change replaces the channel, also one that nobody has waited for.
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
