package leaf

import (
	"maps"
	"net/netip"
	"slices"
	"testing"

	"github.com/parley-mesh/parley/cluster/internal/homeconn"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
)

func (h *home) sites() (ids []uint64) {
	for _, body := range h.take(wire.FrameSite) {
		site, _ := wire.ParseSite(body)
		ids = append(ids, site.ID)
	}
	return ids
}

func TestSiteIsTheNetworkAndItsRouter(t *testing.T) {
	for _, test := range []struct {
		network   string
		source    homeconn.Source
		site      string
		behindNAT bool
	}{
		{"192.168.1.2/24", source("192.168.1.2", "203.0.113.1"), "192.168.1.0/24 203.0.113.1", true},
		{"192.168.1.2/24", source("192.168.1.2", "192.168.1.2"), "192.168.1.0/24 invalid IP", false},
		{"192.168.1.2/24", source("192.168.1.3", "203.0.113.1"), "", false},
		{"127.0.0.1/8", source("127.0.0.1", "127.0.0.1"), "", false},
	} {
		var want uint64
		if test.site != "" {
			want = wire.DigestOf([]byte(test.site))
		}
		id, behindNAT := siteID(test.source, []netip.Prefix{netip.MustParsePrefix(test.network)})
		if id != want || behindNAT != test.behindNAT {
			t.Errorf("%v: got %x, %v; want %x, %v", test.source, id, behindNAT, want, test.behindNAT)
		}
	}
}

func TestSiteSeenFromOutsideReplacesTheOneSeenFromInside(t *testing.T) {
	run(t, func(f *fixture) {
		connectFrom := func(name, seenAs string) uint64 {
			f.source = source("192.168.1.2", seenAs)
			f.connect(name)
			id, _ := siteID(f.source, machine{}.Networks())
			return id
		}
		inside := connectFrom("a", "192.168.1.2")
		outside := connectFrom("b", "203.0.113.1")
		connectFrom("c", "203.0.113.2")
		connectFrom("d", "192.168.1.2")
		f.want("sites at a", f.home("a").sites(), []uint64{inside, outside})
		for _, name := range memberNames[1:] {
			f.want("sites at "+name, f.home(name).sites(), []uint64{outside})
		}
	})
}

func TestSiteIsNotRevealedByObserversOrWithNoDirect(t *testing.T) {
	for _, hidden := range []setup{observer, func(_ *wirefmt.Metadata, c *Config) { c.NoDirect = true }} {
		run(t, func(f *fixture) {
			f.connect("a")
			f.want("sites", f.home("a").sites(), "[]")
		}, hidden)
	}
}

func TestNeighborsAreTrackedUntilTheyOrTheLeafMove(t *testing.T) {
	run(t, func(f *fixture) {
		wantNeighbors := func(want ...string) {
			f.Helper()
			f.locked(func() { f.want("neighbors", slices.Sorted(maps.Keys(f.leaf.site.neighbors)), want) })
		}
		f.connect("a")
		f.home("a").send(wire.FrameNeighbors, wire.Neighbors{f.Node.Name, "x", "y"}.Append(nil))
		wantNeighbors("x", "y")
		var released []string
		f.locked(func() {
			f.want("requested", f.leaf.Demand.IsAwaitedLocked(wire.LeafNamed("x")), true)
			for name := range f.leaf.site.neighbors {
				f.leaf.site.neighbors[name] = func() { released = append(released, name) }
			}
		})
		f.home("a").send(wire.FrameNeighbors, wire.Neighbors{"y"}.Append(nil))
		f.home("a").hangUp()
		f.connect("a")
		wantNeighbors("y")

		f.home("a").hangUp()
		f.source = source("192.168.1.2", "203.0.113.2")
		f.connect("a")
		wantNeighbors()
		f.want("released", released, "[x y]")
	})
}

func TestMemberSendsNoSiteToTheHomesThatItWatches(t *testing.T) {
	run(t, func(f *fixture) {
		f.becomeMember()
		f.locked(func() { f.leaf.Conns.AddLocked(&homeconn.Home{Conn: f.serve("a"), Name: "a", Source: f.source}) })
		f.want("site", f.leaf.site.id, 0)
	})
}
