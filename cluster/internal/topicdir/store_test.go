package topicdir

import (
	"errors"
	"fmt"
	"maps"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/wiring"
)

// A peer models what a member that publishes on "orders" knows about one leaf.
type peer struct {
	record      *roster.Record
	declaration *wire.Declaration // the latest that has arrived
	isOpaque    bool
}

func (p *peer) subscribes() bool {
	if p.isOpaque {
		return p.record.Offer(wiring.TopicsService) != ""
	}
	return p.declaration != nil && p.declaration.Patterns["orders"] > 0
}

// The test mixes forwarded declarations, in any order, with changes of records.
func TestMemberKeepsTheLatestDeclarationOfEachListedLeaf(t *testing.T) {
	checkProperty(t, 100, func(t *rapid.T, net *network) {
		n := net.add("self", member)
		n.DeclareTopics([]string{"orders"}, 0)
		n.store(newRecord("home", home))
		l := net.dial(n, newRecord("home", home))
		peers := []*peer{{record: newRecord("plain", leaf)}, {record: offeringTopics(newRecord("offering", leaf))}}
		for _, p := range peers {
			p.record = p.record.WithHomeList(wire.HomeList{Homes: []string{"home"}})
			n.store(p.record)
		}
		for range 20 {
			p := peers[rapid.IntRange(0, 1).Draw(t, "leaf")]
			i, before, changes := instanceOf(p.record), *p, n.PatternChanges()
			wantReported := false
			switch event := rapid.SampledFrom([]string{"declares", "fails", "returns", "is opaque", "is revoked", "restarts"}).Draw(t, "event"); event {
			case "declares":
				version := rapid.Uint64Range(1, 6).Draw(t, "version")
				declaration := wire.Declaration{Node: i, Version: version, Revision: version / 2} // odd versions change only the topics
				if version >= 2 {
					declaration.Patterns = map[string]uint64{"orders": declaration.Revision}
				}
				l.toClient(wire.FrameDeclare, declaration.Append(nil))
				if p.isOpaque = false; p.declaration == nil || p.declaration.Version < version {
					p.declaration = &declaration
					wantReported = p.subscribes() && (before.declaration == nil || before.declaration.Revision != declaration.Revision)
				}
				if isChanged := n.PatternChanges() != changes; isChanged != wantReported {
					t.Fatalf("PatternChanges changed: got %v, want %v", isChanged, wantReported)
				}
			case "is opaque":
				l.toClient(wire.FrameDeclare, wire.Declaration{Node: i, IsOpaque: true}.Append(nil))
				p.isOpaque = true
				wantReported = p.subscribes() && !before.isOpaque
			case "fails":
				p.record = p.record.With(roster.Failed)
				n.store(p.record)
			case "returns":
				p.record = p.record.With(roster.Alive)
				n.store(p.record)
				wantReported = p.subscribes() && !before.record.Alive()
			case "is revoked":
				*p = peer{record: p.record.With(roster.Failed)}
				p.record.CertificateErr = errors.New("revoked")
				n.store(p.record)
			case "restarts":
				n.store(p.record.With(roster.Failed))
				md := p.record.Metadata
				md.Instance, md.Epoch = md.Instance+1, md.Epoch+1
				*p = peer{record: recordOf(md).WithHomeList(p.record.HomeList)}
				n.store(p.record)
			}

			updates, _ := n.TakeUpdates()
			if _, isReported := updates.Subscribers[i]; isReported != wantReported {
				t.Fatalf("got leaf reported to the publisher %v, want %v", isReported, wantReported)
			}
			if got, want := n.stored(i), p.declaration; (got == nil) != (want == nil) || got != nil && got.Version != want.Version {
				t.Fatalf("got the declaration %+v, want %+v", got, want)
			}
			if got, want := n.Covers(i), p.declaration != nil && !p.isOpaque; got != want {
				t.Fatalf("Covers: got %v, want %v", got, want)
			}
			hasOpaque := peers[0].isOpaque && peers[0].record.Alive() || peers[1].isOpaque && peers[1].record.Alive()
			if view := n.currentView(); view.HasOpaqueNodes != hasOpaque || view.HasOpaqueMembers {
				t.Fatalf("got the view %+v, want opaque nodes: %v", view, hasOpaque)
			}
		}
	})
}

// The test tries every combination of record, declaration and recipient.
func TestHomeMayForwardDeclarationsOnlyOfItsLeavesAndObservers(t *testing.T) {
	for _, subject := range []string{"unknown", "observer", "member", "listed leaf", "vouched leaf", "foreign leaf", "departed leaf"} {
		for flags := range 32 {
			hasLease, hasPatterns, isOpaque, isConnected, isClient := flags&1 != 0, flags&2 != 0, flags&4 != 0, flags&8 != 0, flags&16 != 0
			simulate(t, func(t *testing.T, net *network) {
				n, sender := net.add("self", map[bool]role{false: home, true: leaf}[isClient]), net.add("sender", home)
				l := net.connect(n, sender)
				r := newRecord("subject", leaf)
				switch subject {
				case "unknown", "observer":
					r = newRecord(r.Name, observer)
				case "member":
					r = newRecord(r.Name, member)
					sender.vouched[r.Key] = true
				case "listed leaf":
					r = r.WithHomeList(wire.HomeList{Homes: []string{"sender"}})
				case "vouched leaf":
					sender.vouched[r.Key] = true
				case "departed leaf":
					r = r.With(roster.Left)
					sender.vouched[r.Key] = true
				}
				if subject != "unknown" {
					n.store(r)
				}
				i := instanceOf(r)
				if isConnected {
					net.accept(n, r).toHome(wire.FrameDeclare, wire.Declaration{Node: i, Version: 1}.Append(nil))
				}
				declaration := wire.Declaration{Node: i, Version: 2, IsOpaque: isOpaque}
				if hasLease {
					declaration.Lease = time.Minute
				}
				if hasPatterns {
					declaration.Patterns = map[string]uint64{"orders": 1}
				}
				l.toClient(wire.FrameDeclare, declaration.Append(nil))

				var want bool
				switch subject {
				case "unknown", "observer":
					want = !isClient && hasLease && !hasPatterns && !isOpaque && !isConnected
				case "listed leaf", "vouched leaf":
					want = !isClient && !(isOpaque && isConnected)
				}
				_, isMarked := n.opaque[i]
				if got := isMarked || n.stored(i) != nil && n.stored(i).Version == 2; got != want {
					t.Errorf("%s (connected: %v, to a client: %v) with %+v was accepted: got %v, want %v", subject, isConnected, isClient, declaration, got, want)
				}
			})
		}
	}
}

func TestDeclarationsWithoutRecordsAreLimitedAndExpire(t *testing.T) {
	simulate(t, func(t *testing.T, net *network) {
		n := net.add("self", home)
		l := net.dial(n, newRecord("other", home))
		listed, connected := newRecord("listed", observer), newRecord("connected", observer)
		n.store(listed)
		forward := func(i wiring.TopicInstance, version uint64) {
			if err := n.HomeFrame(homeEnd{l}, wire.FrameDeclare, wire.Declaration{Node: i, Version: version, Lease: time.Minute}.Append(nil)); err != nil {
				t.Fatal(err)
			}
		}
		net.accept(n, connected)
		forward(instanceOf(listed), 1)
		forward(instanceOf(connected), 1)
		for id := range uint64(maxStrays + 10) {
			forward(wiring.TopicInstance{Name: "stray", ID: id + 1}, 1)
		}
		full := n.table.Len() + maxStrays
		for sweeps, want := range []int{full, full, 2} {
			forward(instanceOf(listed), uint64(2+sweeps))
			if got := n.index.Len(); got != want || n.stored(instanceOf(listed)).Version != uint64(2+sweeps) {
				t.Errorf("after %d sweeps there are %d declarations, want %d, and the listed one updated", sweeps, got, want)
			}
			time.Sleep(sweepInterval)
		}
	})
}

func TestDeclarationIsDroppedWithItsInstance(t *testing.T) {
	for _, kind := range []role{leaf, member, observer} {
		for _, status := range []roster.Status{roster.Alive, roster.Failed, roster.Left} {
			simulate(t, func(t *testing.T, net *network) {
				h, r := net.add("home", home), newRecord("client", kind)
				h.store(r)
				net.accept(h, r).toHome(wire.FrameDeclare, wire.Declaration{Node: instanceOf(r), Version: 1}.Append(nil))
				h.store(r.With(status))
				want := status == roster.Alive || status == roster.Failed && kind != observer
				if got := h.stored(instanceOf(r)) != nil; got != want {
					t.Errorf("a %s that is %s has a declaration: got %v, want %v", kind, status, got, want)
				}
			})
		}
	}
}

func TestSubscriptionsOfLeavesSurviveARestart(t *testing.T) {
	patterns := map[string]uint64{"orders": 3}
	for i, tt := range []struct {
		subscriber, restarted role
		patterns              map[string]uint64
		isRestored            bool
	}{
		{leaf, home, patterns, true},
		{leaf, home, nil, false},
		{member, home, patterns, false},
		{leaf, leaf, patterns, false},
	} {
		t.Run(fmt.Sprint(i), func(t *testing.T) {
			simulate(t, func(t *testing.T, net *network) {
				before, after, r := net.add("home", home), net.add("home", tt.restarted), newRecord("subscriber", tt.subscriber)
				if saved := before.SavedSubscriptions(r); saved != nil {
					t.Errorf("got %q for a node that has not declared, want nil", saved)
				}
				declaration := wire.Declaration{Node: instanceOf(r), Version: 9, Revision: 3, Patterns: tt.patterns}
				net.accept(before, r).toHome(wire.FrameDeclare, declaration.Append(nil))
				after.locked(func() { after.RestoreSubscriptionsLocked(before.SavedSubscriptions(r)) })
				got := after.stored(declaration.Node)
				if (got != nil) != tt.isRestored || got != nil && (got.Version != 0 || !maps.Equal(got.Patterns, patterns)) {
					t.Errorf("got %+v, want the patterns restored with version 0: %v", got, tt.isRestored)
				}
			})
		})
	}
}
