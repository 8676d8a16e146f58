package peercache

import (
	"net/netip"
	"os"
	"path/filepath"
	"reflect"
	"testing"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/testutil/fuzzing"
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
		t.Errorf("in another cluster: %+v", got)
	}
	if err := os.Remove(filepath.Join(dir, File)); err != nil {
		t.Fatal(err)
	}
	if got := Load("self", "shop", dir).LoadRoster(dir); got.Peers != nil {
		t.Errorf("after %s was deleted: %+v", File, got)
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

func TestOversizedRosterKeepsItsPeers(t *testing.T) {
	dir, self := t.TempDir(), netip.MustParseAddrPort("192.0.2.9:7946")
	peers := []Peer{{Name: "leaf", Status: StatusAlive, Subscriptions: make([]byte, maxRosterBytes*3/4)}}
	if isCut, err := Load("self", "shop", dir).SaveRoster(dir, self, peers); err != nil || !isCut {
		t.Fatalf("SaveRoster returned %v, %v; want it to report the cut", isCut, err)
	}
	// A file that could not be read must not replace the one that can.
	peers[0].Record = make([]byte, maxRosterBytes*3/4)
	if _, err := Load("self", "shop", dir).SaveRoster(dir, self, peers); err == nil {
		t.Error("SaveRoster has accepted a roster that is too large without its subscriptions")
	}
	if got := Load("self", "shop", dir).LoadRoster(dir); len(got.Peers) != 1 {
		t.Errorf("the roster has %d peers, want 1", len(got.Peers))
	}
}
