package peer

import (
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/sp"
)

func TestConcurrentCallersShareOneConnection(t *testing.T) {
	withPool(t, func(f *fixture) {
		f.start("a")
		results := make(chan error, 10)
		for range cap(results) {
			go func() { results <- f.connectErr("a", NextDial, time.Second) }()
		}
		for range cap(results) {
			f.wantErr("connect", <-results, nil)
		}
		if dials := f.pool.Counters.Dials.Load(); dials != 1 {
			f.Errorf("%d dials, want 1", dials)
		}
	})
}

func TestFullPoolEvictsTheLeastRecentlyUsedIdleLink(t *testing.T) {
	withPool(t, func(f *fixture) {
		for _, name := range []string{"busy", "older", "newer", "d", "e", "f", "g"} {
			f.start(name)
		}
		busy, older := f.connect(Calls, "busy"), f.connect(Calls, "older")
		older.Release()
		newer := f.connect(Calls, "newer")
		newer.Release()
		f.connect(Calls, "d")

		f.connect(Calls, "e")
		if busy.IsRetired() || !older.IsRetired() || newer.IsRetired() {
			f.Errorf("got retired: busy %v, older %v, newer %v; want only older", busy.IsRetired(), older.IsRetired(), newer.IsRetired())
		}
		f.connect(Calls, "f")
		f.wantErr("with all links in use", f.connectErr("g", UntilOpen, time.Second), ErrBusy)

		busy.Retire(sp.ErrConnectionLost)
		synctest.Wait()
		f.wantErr("after a link has closed", f.connectErr("g", UntilOpen, time.Second), nil)
	})
}

func TestOnlyIdleLinksTimeOut(t *testing.T) {
	withPool(t, func(f *fixture) {
		for _, name := range []string{"idle", "held", "reused"} {
			f.start(name)
		}
		idle, held, reused := f.connect(Calls, "idle"), f.connect(Calls, "held"), f.connect(Calls, "reused")
		idle.Release()
		reused.Release()
		for range 2 {
			sleep(testIdleTimeout * 9 / 10)
			f.connect(Calls, "reused").Release()
		}
		if !idle.IsRetired() || held.IsRetired() || reused.IsRetired() || f.pool.Usage().Connections != 2 {
			f.Errorf("got %+v, want connections to held and reused", f.pool.Usage())
		}
	})
}

func TestLinksFollowTheDirectory(t *testing.T) {
	for name, tt := range map[string]struct {
		change func(*listing)
		cause  error // nil if calls in flight may finish
	}{
		"failed":    {func(l *listing) { l.err = failedError{} }, errNodeDead},
		"restarted": {func(l *listing) { l.instance++ }, ErrReplaced},
		"left":      {func(l *listing) { l.err = errNotListed }, nil},
		"moved":     {func(l *listing) { l.host = l.host.Next() }, nil},
	} {
		withPool(t, func(f *fixture) {
			f.start("a")
			l, entry := f.connect(Calls, "a"), f.directory.snapshot()["a"]
			tt.change(&entry)
			f.directory.set("a", entry)
			f.wantErr(name, l.Err(), tt.cause)
			if err := <-f.call(l, 0); !l.IsRetired() || (err == nil) != (tt.cause == nil) {
				f.Errorf("%s: got retired %v and call error %v, want true and an error only if the link has failed", name, l.IsRetired(), err)
			}
		})
	}
}

func TestDepartureIsRememberedForRestartWait(t *testing.T) {
	withPool(t, func(f *fixture) {
		f.start("a")
		left := time.Now()
		f.directory.set("a", listing{err: errNotListed})
		sleep(time.Second)
		f.start("b")
		if since, ok := f.pool.GoneSince("a", errNotListed); !ok || !since.Equal(left) {
			f.Errorf("GoneSince = %v, %v; want %v", since, ok, left)
		}
		sleep(f.pool.RestartWait)
		f.start("c")
		if _, ok := f.pool.GoneSince("a", errNotListed); ok {
			f.Error("the node is still remembered")
		}
	})
}

func TestCloseFailsCallsAndDials(t *testing.T) {
	withPool(t, func(f *fixture) {
		f.start("a")
		f.partition(f.start("b").host)
		l := f.connect(Calls, "a")
		time.AfterFunc(time.Second, f.pool.Close)
		f.wantErr("dial", f.connectErr("b", UntilOpen, time.Minute), ErrClosed)
		f.wantErr("open link", l.Err(), ErrClosed)
	})
}

func TestOnlyFailuresOfThePoolAreLocal(t *testing.T) {
	withPool(t, func(f *fixture) {
		f.start("down").host.Kill()
		expect := func(situation string, want bool) {
			f.Helper()
			if err := f.connectErr("down", NextDial, time.Minute); IsLocal(err) != want {
				f.Errorf("%s: IsLocal(%v) = %v", situation, err, !want)
			}
			synctest.Wait()
		}
		expect("refused dial", false)
		for i := range testConnections {
			f.start(strconv.Itoa(i))
			f.connect(Calls, strconv.Itoa(i))
		}
		expect("full pool", true)
		f.pool.Close()
		expect("closed pool", true)
	})
}
