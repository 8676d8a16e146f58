//go:build integration

package leaves

import (
	"context"
	"errors"
	"maps"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/broadcast"
	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/testutil/simnet"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/pubsub"
	"github.com/parley-mesh/parley/unicast"
)

// This file checks that no operation reports more than has happened. Each cell of the table is a cluster with two
// members, a leaf called "neighbor" in the caller's office, and a leaf called "target" elsewhere. The group @solo
// contains the target, and @pair contains the target and the neighbor.

// targetState is what happens to the target before the operations.
type targetState struct {
	name     string
	status   cluster.Status
	expected bool          // a broadcast that misses the target must report that
	age      time.Duration // how long the target stays in this state before the operations
	enter    func(*view)
}

var targetStates = []targetState{
	{"alive", cluster.Alive, true, 0, func(*view) {}},
	{"asleep", cluster.Failed, true, time.Minute, func(v *view) { v.wake = v.cut(v.target) }},
	{"just left", cluster.Left, true, time.Second, func(v *view) { must(v.t, v.target.Shutdown(v.t.Context())) }},
	{"left long ago", cluster.Left, false, 3 * time.Minute, func(v *view) { must(v.t, v.target.Shutdown(v.t.Context())) }},
	{"crashed", cluster.Failed, true, time.Minute, func(v *view) { v.target.process.Kill() }},
}

// callerKind is the node that runs the operations.
type callerKind struct {
	name          string
	isCutOff      bool
	knowsNeighbor bool
	before        func(*view) // runs before the target changes its state
	after         func(*view) // runs afterward
}

var callerKinds = []callerKind{
	{name: "server", before: func(v *view) { v.caller = v.member("caller", v.recordBroadcasts) }},
	{name: "leaf", before: func(v *view) { v.caller = v.leaf("caller", v.recordBroadcasts) }},
	{name: "new leaf", after: func(v *view) { v.caller = v.leaf("caller", v.recordBroadcasts) }},
	{name: "context", after: func(v *view) { v.caller = v.member("caller", asObserver) }},
	{name: "context behind NAT", after: func(v *view) { v.caller = v.leaf("caller", asObserver) }},
	{name: "cut-off leaf", isCutOff: true, knowsNeighbor: true, before: func(v *view) { v.cutOff(false) }},
	{name: "cut-off leaf that tracked the groups", isCutOff: true, knowsNeighbor: true, before: func(v *view) { v.cutOff(true) }},
	{name: "cut-off leaf that tracks all", isCutOff: true, knowsNeighbor: true, before: func(v *view) { v.cutOff(false, trackAll) }},
	{name: "leaf booted offline", isCutOff: true, before: func(v *view) { v.bootOffline(cluster.LeafAlways) }},
	{name: "automatic leaf booted offline", isCutOff: true, before: func(v *view) { v.bootOffline(cluster.LeafAuto) }},
}

// view is one cell of the table.
type view struct {
	*world
	kind  callerKind
	state targetState

	hub, neighbor, target, caller *node

	inbox       *inbox // of the target
	flags       *cluster.Map[int]
	wake        func()
	undelivered []string // messages that were reported as not delivered to the target
}

func TestResultsMatchWhatHandlersReceived(t *testing.T) {
	testwait.LongOnly(t)
	for _, kind := range callerKinds {
		for _, state := range targetStates {
			t.Run(kind.name+"/"+state.name, func(t *testing.T) {
				simulate(t, func(t *testing.T, w *world) {
					v := newView(w, kind, state)
					// The operations that target all nodes come last, because they make the caller track every leaf.
					v.checkCall("target", v.target)
					v.checkCall("@solo=yes", v.target)
					v.checkPublish()
					v.checkFanOut("@pair=yes", v.neighbor, v.target)
					v.checkFanOut("@solo=yes", v.target)
					v.checkCall("neighbor", v.neighbor)
					v.checkCall("@near=yes", v.neighbor)
					v.checkFanOut(parley.AllNodes, v.hub, v.named("hub1"), v.neighbor, v.target)
					v.checkMembers()
					v.checkBestEffort()
					v.checkMap()
					v.checkRecovery()
				})
			})
		}
	}
}

func newView(w *world, kind callerKind, state targetState) *view {
	v := &view{world: w, kind: kind, state: state, wake: func() {}}
	tags := func(keys ...string) func(*parley.Config) {
		return func(cfg *parley.Config) {
			cfg.Cluster.Tags = make(map[string]string)
			for _, key := range keys {
				cfg.Cluster.Tags[key] = "yes"
			}
		}
	}
	v.hub = w.member("hub0", v.recordBroadcasts)
	w.member("hub1", v.recordBroadcasts)
	v.target = w.leaf("target", v.recordBroadcasts, tags("solo", "pair"))
	w.office = w.net.AddSite(netip.MustParseAddr("203.0.113.1"), simnet.NATDrops)
	v.neighbor = w.leaf("neighbor", v.recordBroadcasts, tags("near", "pair"))
	v.inbox = w.subscribe(v.target, "news")
	v.flags = v.shareFlags(v.hub)
	time.Sleep(5 * time.Second)
	if kind.before != nil {
		kind.before(v)
	}
	state.enter(v)
	time.Sleep(state.age)
	if kind.after != nil {
		kind.after(v)
	}
	return v
}

func (v *view) shareFlags(n *node) *cluster.Map[int] {
	m, err := cluster.ShareMap[int](n.Cluster, "flags")
	must(v.t, err)
	return m
}

func (v *view) cutOff(tracksGroups bool, changes ...func(*parley.Config)) {
	v.caller = v.leaf("caller", append(changes, v.recordBroadcasts)...)
	if tracksGroups {
		for _, group := range []string{"@solo=yes", "@pair=yes", ""} {
			must(v.t, v.caller.Cluster.FetchServices(v.t.Context(), group, ""))
		}
	}
	time.Sleep(10 * time.Second)
	v.office.SetUplink(simnet.Fault{Cut: true})
	time.Sleep(30 * time.Second)
}

func (v *view) bootOffline(mode cluster.LeafMode) {
	dir := v.t.TempDir()
	configure := func(cfg *parley.Config) { cfg.Cluster.Leaf, cfg.DataDir = mode, dir }
	first := v.leaf("caller", configure)
	time.Sleep(10 * time.Second)
	must(v.t, first.Shutdown(v.t.Context()))
	first.process.Kill()
	v.office.SetUplink(simnet.Fault{Cut: true})
	v.caller = v.prepare("caller", true, configure, v.recordBroadcasts)
	must(v.t, v.caller.Join(v.t.Context()))
}

func (v *view) canReach(n *node) bool {
	if v.kind.isCutOff {
		return n == v.neighbor && v.kind.knowsNeighbor
	}
	return n != v.target || v.state.status == cluster.Alive
}

func (v *view) isExpected(n *node) bool { return n != v.target || v.state.expected }

func (v *view) callContext() context.Context {
	ctx, cancel := context.WithTimeout(v.t.Context(), 5*time.Second)
	v.t.Cleanup(cancel)
	return ctx
}

// checkCall sends to a node, or to a group whose only member is n.
func (v *view) checkCall(to string, n *node) {
	err := v.caller.Mail.Send(v.callContext(), to, "call", []byte(to))
	if got := n.has("call " + to); (err == nil) != got || got != v.canReach(n) {
		v.t.Errorf("send to %s: received: %t, error: %v", to, got, err)
	}
	if failure, ok := errors.AsType[*unicast.Error](err); ok && failure.Outcome == unicast.NotDelivered && n == v.target {
		v.undelivered = append(v.undelivered, "call "+to)
	}
	deniesNode := errors.Is(err, cluster.ErrUnknownNode) && (v.kind.isCutOff || v.state.status != cluster.Left)
	if deniesNode || errors.Is(err, cluster.ErrEmptyGroup) && v.kind.isCutOff {
		v.t.Errorf("send to %s denies that it exists: %v", to, err)
	}
}

// checkFanOut sends a reliable broadcast and a query to a group, or to all nodes.
func (v *view) checkFanOut(to string, audience ...*node) {
	var r broadcast.Receipt
	var err error
	if to == parley.AllNodes {
		r, err = v.caller.Broadcast.Reliable(v.callContext(), "broadcast", []byte(to))
	} else {
		r, err = v.caller.Broadcast.To(v.callContext(), to, "broadcast", []byte(to))
	}
	missed := make(map[string]error)
	maps.Copy(missed, r.Failed)
	maps.Copy(missed, r.Unreached)
	if r.ID == (codec.ID{}) {
		missed[""] = err
	}
	v.compare("broadcast", to, audience, r.Handled, missed)

	var replied []string
	clear(missed)
	options := parley.QueryOptions{Codec: codec.Raw{}, Timeout: 5 * time.Second}
	for reply, err := range parley.AskAll[[]byte](v.t.Context(), v.caller.Node, to, "query", []byte(to), options) {
		if err != nil {
			missed[reply.Node] = err
		} else {
			replied = append(replied, reply.Node)
		}
	}
	v.compare("query", to, audience, replied, missed)
}

// compare checks the result of a broadcast or query. missed has the key "" if the whole operation was refused.
func (v *view) compare(op, to string, audience []*node, handled []string, missed map[string]error) {
	refusal := missed[""]
	isPartial := errors.Is(missed[to], wiring.ErrPartialView) || errors.Is(refusal, wiring.ErrPartialView)
	if isPartial != v.kind.isCutOff {
		v.t.Errorf("%s to %s: reported as partial: %t; missed: %v", op, to, isPartial, missed)
	}
	for _, n := range audience {
		got, isListed := n.has(op+" "+to), missed[n.Name()] != nil
		switch {
		case got != slices.Contains(handled, n.Name()) || got != v.canReach(n) || got && isListed:
			v.t.Errorf("%s to %s: received by %s: %t; handled: %v, missed: %v", op, to, n.Name(), got, handled, missed)
		case !got && v.isExpected(n) && !isListed && !isPartial && refusal == nil:
			v.t.Errorf("%s to %s does not report that it missed %s; missed: %v", op, to, n.Name(), missed)
		case !v.isExpected(n) && isListed && !isPartial:
			v.t.Errorf("%s to %s fails for %s: %v", op, to, n.Name(), missed[n.Name()])
		}
		if !got && n == v.target {
			v.undelivered = append(v.undelivered, op+" "+to)
		}
	}
}

func (v *view) checkPublish() {
	r, err := v.caller.Topics.Publish(v.callContext(), "news", nil, pubsub.Acked)
	got := v.inbox.count() > 0
	if got != v.canReach(v.target) || got != slices.Contains(r.Handled, "target") {
		v.t.Errorf("publish: received: %t; receipt: %+v, error: %v", got, r, err)
	}
	// A subscription ends when its node leaves, but a caller that is cut off cannot know that.
	hasEnded := !got && !v.kind.isCutOff && v.state.status != cluster.Failed
	if (err == nil) != got || r.Complete() != got || errors.Is(err, pubsub.ErrNoSubscribers) != hasEnded {
		v.t.Errorf("publish: received: %t; receipt: %+v, error: %v", got, r, err)
	}
}

func (v *view) checkMembers() {
	err := v.caller.Cluster.FetchServices(v.callContext(), "", "")
	if v.kind.isCutOff {
		if lookup, ok := errors.AsType[*cluster.LookupError](err); !ok || !lookup.NoHome {
			v.t.Errorf("members: got %v, want the list reported as partial", err)
		}
		return
	}
	must(v.t, err)
	atHub, _ := v.hub.Cluster.Member("target")
	m, listed := v.caller.Cluster.Member("target")
	switch {
	case !listed && !v.state.expected:
	case m.Status != v.state.status:
		v.t.Errorf("members: the target is listed as %q", m.Status)
	case m.Status != cluster.Alive && m.Since.Sub(atHub.Since).Abs() > 5*time.Second:
		v.t.Errorf("members: the target is %s since %v, but since %v at a member", m.Status, m.Since, atHub.Since)
	}
}

// checkBestEffort verifies the number of receivers that the agent reports: none if it is cut off, and otherwise all
// live nodes. A leaf that has never reached another node refuses the broadcast.
func (v *view) checkBestEffort() {
	hasJoined := !v.kind.isCutOff || v.kind.knowsNeighbor
	if err := v.caller.Broadcast.BestEffort("gossip", nil); (err == nil) != hasJoined || wiring.IsNotJoined(err) == hasJoined {
		v.t.Errorf("best-effort broadcast: got %v; joined: %t", err, hasJoined)
	}
	time.Sleep(3 * time.Second)
	isCutOff := friend.Of(v.caller.Cluster).IsCutOff()
	for _, n := range []*node{v.hub, v.neighbor, v.target} {
		if got := n.has("gossip "); got != (!isCutOff && v.canReach(n)) {
			v.t.Errorf("best-effort broadcast: received by %s: %t; cut off: %t", n.Name(), got, isCutOff)
		}
	}
}

// checkMap verifies that a copy has the latest write, unless the agent would report it as behind.
func (v *view) checkMap() {
	must(v.t, v.flags.Set("key", 1))
	m := v.shareFlags(v.caller)
	isCurrent := m.Synced(v.callContext()) == nil && m.CaughtUp() && !friend.Of(v.caller.Cluster).IsCutOff()
	if _, has := m.Get("key"); has != isCurrent || has == v.kind.isCutOff {
		v.t.Errorf("map: has the key: %t, reported as current: %t", has, isCurrent)
	}
}

// checkRecovery removes all faults. The caller's view must become complete, and no refused message may arrive late.
func (v *view) checkRecovery() {
	v.wake()
	v.office.SetUplink(simnet.Fault{})
	v.until("a complete view", func() bool {
		r, err := v.caller.Broadcast.To(v.callContext(), "@near=yes", "again", nil)
		return err == nil && r.Complete() == nil
	})
	time.Sleep(20 * time.Second)
	for _, message := range v.undelivered {
		if v.target.has(message) {
			v.t.Errorf("%q arrived, although it was reported as not delivered", message)
		}
	}
}
