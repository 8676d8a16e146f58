package peer

import (
	"slices"
	"testing"
	"time"

	"github.com/parley-mesh/parley/sp"
)

func TestRelayedLinkMovesToTheDirectPath(t *testing.T) {
	withPool(t, func(f *fixture) {
		f.router.needsRelay.Store(true)
		r := f.start("a")
		relayed := f.connect(Calls, "a")
		sleep(10 * time.Second)
		if relayed.IsRetired() || relayed.Via != "relay" || !slices.Equal(r.hellos.all(), []string{"relay"}) {
			f.Fatalf("got retired %v, via %q and hellos %q; want a live link via relay, announced in one hello", relayed.IsRetired(), relayed.Via, r.hellos.all())
		}
		f.router.needsRelay.Store(false)
		sleep(2 * redialMax)
		if via := f.connect(Calls, "a").Via; via != "" || relayed.Err() == nil {
			f.Errorf("the new link goes via %q and the old one has error %v, want a direct link and a closed one", via, relayed.Err())
		}
	})
}

func TestRelayedLinkClosesWhenItsRelayFails(t *testing.T) {
	withPool(t, func(f *fixture) {
		f.router.needsRelay.Store(true)
		f.start("a")
		l := f.connect(Calls, "a")
		f.directory.set("relay", listing{err: failedError{}})
		f.wantErr("link", l.Err(), sp.ErrConnectionLost)
	})
}

func TestCloseIdleSparesDirectBusyAndUnconfirmedLinks(t *testing.T) {
	withPool(t, func(f *fixture) {
		for _, name := range []string{"direct", "busy", "unconfirmed", "idle"} {
			f.start(name)
		}
		f.connect(Calls, "direct").Release()
		f.router.needsRelay.Store(true)
		f.connect(Calls, "busy")
		f.push("unconfirmed", 0, "x")
		idle := f.connect(Calls, "idle")
		idle.Release()
		f.pool.CloseIdle("relay")
		if closed := f.pool.Counters.Evictions.Load(); closed != 1 || !idle.IsRetired() {
			f.Errorf("%d links were closed, want only the idle one", closed)
		}
	})
}
