package peercache

import (
	"encoding/json"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/testutil/fuzzing"
	"github.com/parley-mesh/parley/internal/testutil/property"
)

func TestRosterSurvivesARestart(t *testing.T) {
	dir, self := t.TempDir(), netip.MustParseAddrPort("192.0.2.9:7946")
	peers := []Peer{
		{Name: "a", Addrs: []netip.AddrPort{netip.MustParseAddrPort("192.0.2.1:7946")}, Status: StatusLeft, Since: time.Unix(1e9, 0).UTC()},
		{Name: "leaf", Status: StatusAlive, Record: []byte("record"), RecordAddr: self},
	}
	if _, err := Load("self", "shop", dir).SaveRoster(dir, self, peers); err != nil {
		t.Fatal(err)
	}
	if got := Load("self", "shop", dir).LoadRoster(dir); got.Self != self || !reflect.DeepEqual(got.Peers, peers) {
		t.Errorf("got %+v, want %+v", got, peers)
	}
	if got := Load("self", "other", dir).LoadRoster(dir); got.Peers != nil {
		t.Errorf("in another cluster: got %+v, want no peers", got)
	}
	if err := os.Remove(filepath.Join(dir, File)); err != nil {
		t.Fatal(err)
	}
	if got := Load("self", "shop", dir).LoadRoster(dir); got.Peers != nil {
		t.Errorf("after %s was deleted: got %+v, want no peers", File, got)
	}
}

func encodeRoster(t *rapid.T, r Roster) []byte {
	text, err := json.Marshal(r)
	if err != nil {
		t.Fatal(err)
	}
	return text
}

var anyPeers = rapid.Custom(func(t *rapid.T) (peers []Peer) {
	for i := range rapid.IntRange(0, 3).Draw(t, "peers") {
		p := Peer{Name: fmt.Sprint("n", i), Status: StatusAlive}
		if rapid.Bool().Draw(t, "isSubscribed") {
			p.Subscriptions = []byte("patterns")
		}
		peers = append(peers, p)
	}
	return peers
})

func withoutSubscriptions(peers []Peer) []Peer {
	peers = slices.Clone(peers)
	for i := range peers {
		peers[i].Subscriptions = nil
	}
	return peers
}

func TestStoredRosterIsAlwaysReadableAndEveryLossIsReported(outer *testing.T) {
	property.Check(outer, 30, func(t *rapid.T) {
		dir := outer.TempDir()
		size := func(peers []Peer) int { return len(encodeRoster(t, Roster{Cluster: "shop", Peers: peers})) }
		saves := rapid.SliceOfN(anyPeers, 1, 3).Draw(t, "saves")
		limit := size(rapid.SampledFrom([][]Peer{saves[0], withoutSubscriptions(saves[0])}).Draw(t, "largest"))
		limit -= rapid.IntRange(0, 1).Draw(t, "excess")
		load := func() *Cache {
			m := Load("self", "shop", dir)
			m.rosterLimit = limit
			return m
		}
		m := load()
		var want []Peer
		hasFile := false
		for _, peers := range saves {
			shuffled := rapid.Permutation(peers).Draw(t, "order")
			isTruncated, err := m.SaveRoster(dir, netip.AddrPort{}, shuffled)
			wantErr := size(withoutSubscriptions(peers)) > limit
			wantCut := size(peers) > limit && !wantErr
			if isTruncated != wantCut || (err != nil) != wantErr {
				t.Fatalf("%d bytes with limit %d: got truncated %v and error %v, want truncated %v and an error: %v", size(peers), limit, isTruncated, err, wantCut, wantErr)
			}
			switch {
			case wantCut:
				want = withoutSubscriptions(peers)
			case !wantErr:
				want = peers
			}
			hasFile = hasFile || len(want) > 0
			_, statErr := os.Stat(filepath.Join(dir, RosterFile))
			if got := load().LoadRoster(dir).Peers; !reflect.DeepEqual(got, want) || (statErr == nil) != hasFile {
				t.Fatalf("got %+v and stat error %v, want %+v and a file: %v", got, statErr, want, hasFile)
			}
		}
	})
}

func TestOnlyTheInvalidEntriesOfARosterAreDropped(t *testing.T) {
	addrs := func(count int) string { return strings.Repeat(`"192.0.2.1:1",`, count-1) + `"192.0.2.1:1"` }
	r := parseRoster([]byte(`{"cluster":"shop","self":"192.0.2.9:0","peers":[
		{"name":"four","addrs":[`+addrs(4)+`]}, {"name":"five","addrs":[`+addrs(5)+`]}, {"name":"leaf"}, {"name":"in valid"},
		{"name":"no-port","addrs":["192.0.2.1:0"]}, {"name":"multicast","addrs":["224.0.0.1:1"]}]}`), "shop")
	if len(r.Peers) != 2 || r.Peers[0].Name != "four" || r.Peers[1].Name != "leaf" || r.Self.IsValid() {
		t.Errorf("got %+v, want only the peers four and leaf", r)
	}
}

func FuzzRoster(f *testing.F) {
	fuzzing.Add(f, []byte(`{"cluster":"shop","self":"192.0.2.9:1","peers":[{"name":"a","addrs":["192.0.2.1:7946"],"status":"left"},{"name":"b","addrs":["224.0.0.1:1"]}]}`))
	f.Fuzz(func(t *testing.T, text []byte) {
		for _, p := range parseRoster(text, "shop").Peers {
			for _, addr := range p.Addrs {
				if !addr.IsValid() || addr.Addr().IsMulticast() || codec.ValidName(p.Name) != nil {
					t.Errorf("accepted %+v", p)
				}
			}
		}
	})
}
