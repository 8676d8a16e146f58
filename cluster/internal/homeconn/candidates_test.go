package homeconn

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/cluster/internal/parttest"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/identity"
)

// addMembers stores live members, and returns them in the order that all nodes agree on.
func (f *fixture) addMembers(count int) (members []*roster.Record) {
	for i := range count {
		members = append(members, parttest.Signed(metadata{Name: fmt.Sprint("m", i), Instance: uint64(i + 1)}, 1))
	}
	f.node.Store(members...)
	return rankedFor("", members)
}

func rankedFor(leaf string, records []*roster.Record) []*roster.Record {
	return slices.SortedFunc(slices.Values(records), func(a, b *roster.Record) int { return cmp.Compare(Rank(a.Name, leaf), Rank(b.Name, leaf)) })
}

func TestRankIsTheSameOnEveryNode(t *testing.T) {
	if got := Rank("home", "leaf"); got != 0xa21ad2007191cb53 {
		t.Errorf("got %#x, want the first 8 bytes of the SHA-256 of \"leaf home\"", got)
	}
}

func TestCandidatesAreThePoolThenOtherLiveMembersThenFailedOnes(t *testing.T) {
	for _, c := range []struct{ live, failed int }{{0, 0}, {0, 6}, {1, 6}, {6, 0}, {6, 6}, {24, 0}, {24, 6}} {
		run(t, metadata{}, func(f *fixture) {
			members := f.addMembers(c.live + c.failed)
			failed, live := members[:c.failed], members[c.failed:]
			for i, r := range failed {
				failed[i] = r.With(roster.Failed)
			}
			f.node.Store(failed...)
			f.node.Store(
				parttest.Signed(metadata{Name: "leaf", Instance: 1, Leaf: true}, 1),
				parttest.Signed(metadata{Name: "left", Instance: 1, Leaving: true}, 1),
				parttest.Signed(metadata{Name: "forbidden", Instance: 1}, 1),
			)
			f.node.Reject("forbidden", identity.ErrRevoked)

			pool := min(c.live, 16)
			want := slices.Concat(rankedFor("self", live[:pool]), live[pool:], failed)
			wantSlice(f.t, fmt.Sprintf("candidates of %+v", c), f.Candidates(), want...)
			wantSlice(f.t, fmt.Sprintf("live candidates of %+v", c), f.LiveCandidates(), want[:c.live]...)
		})
	}
}

func TestOnlyAPermittedMemberCanBeAHome(t *testing.T) {
	for _, c := range []struct {
		self                 metadata
		refuses, isForbidden bool
		want                 string
	}{
		{want: "<nil>"},
		{self: metadata{Leaf: true}, want: "is a leaf"},
		{self: metadata{Observer: true}, want: "is an observer"},
		{refuses: true, want: "configured not to"},
		{isForbidden: true, want: "policy"},
	} {
		run(t, c.self, func(f *fixture) {
			if c.isForbidden {
				f.node.Reject("self", identity.ErrRevoked)
			}
			if got := fmt.Sprint(NewSet(f.Env, !c.refuses).CheckOwnRole()); !strings.Contains(got, c.want) {
				f.t.Errorf("got %q, want %q in it", got, c.want)
			}
		})
	}
}

// refusal returns what a leaf receives if this node refuses it.
func (f *fixture) refusal() wire.Refusal {
	dialed, accepted := parttest.Connect(f.t, netip.MustParseAddr("10.0.1.1"), netip.MustParseAddr("10.0.0.200"))
	f.want("error", f.Refuse(accepted, wire.Refusal{Cause: wire.RefusedTemporarily, Text: "full"}), nil)
	kind, body, err := dialed.Read()
	if err != nil || kind != wire.FrameRefusal {
		f.t.Fatalf("got frame %d and error %v, want a refusal", kind, err)
	}
	refusal, err := wire.ParseRefusal(body)
	f.want("error", err, nil)
	return refusal
}

func TestRefusalNamesThisNodeAndSuggestsItsFirst32Candidates(t *testing.T) {
	for members, want := range map[int]int{0: 0, 3: 3, 40: 32} {
		run(t, metadata{}, func(f *fixture) {
			ranked := f.addMembers(members)
			suggested := make(map[netip.AddrPort]bool)
			for range 100 { // the chance that a candidate is never among 8 of 32 is below 1e-10
				refusal := f.refusal()
				f.want("text", refusal.Text, "self: full")
				f.want("suggestions", len(refusal.Others), min(members, wire.MaxOthers))
				for _, addr := range refusal.Others {
					suggested[addr] = true
				}
			}
			for i, r := range ranked {
				f.want(r.Name+" is suggested", suggested[r.Addr], i < want)
			}
		})
	}
}

func TestOnlyATemporaryRefusalIsNotPermanent(t *testing.T) {
	for cause, want := range map[byte]bool{wire.RefusedTemporarily: false, wire.RefusedPermanently: true, 99: true} {
		err := &RefusedError{wire.Refusal{Cause: cause, Text: "a: full"}}
		if err.IsPermanent() != want || !strings.Contains(err.Error(), `"a: full"`) {
			t.Errorf("cause %d: got %q, permanent %v; want the reason, permanent %v", cause, err, err.IsPermanent(), want)
		}
	}
}
