package presence

import (
	"context"
	"errors"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/control"
	"github.com/parley-mesh/parley/cluster/internal/homeconn"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
)

// An attempt is a call of WatchHome, which waits for the test to accept or refuse it.
type attempt struct {
	name   string
	result chan *homeconn.Home
}

// holdAttempts returns the queue of the node's attempts to watch a home. Cancellation does not interrupt them.
func (f *fixture) holdAttempts() chan attempt {
	attempts := make(chan attempt, 10)
	f.net.watch = func(_ context.Context, home *roster.Record) (*homeconn.Home, error) {
		a := attempt{home.Name, make(chan *homeconn.Home)}
		attempts <- a
		select {
		case hc := <-a.result:
			if hc != nil {
				return hc, nil
			}
		case <-f.Ctx.Done():
		}
		return nil, errors.New("connection refused")
	}
	return attempts
}

func (a attempt) refuse() { close(a.result) }

// accept completes an attempt, and returns the home's end of the connection. The home answers a FrameFollow with the
// given entries.
func (f *fixture) accept(a attempt, entries ...wire.Entry) *control.Conn {
	out, in := net.Pipe()
	dialed := control.New(out, func() { _ = out.Close() }, heartbeat, 0)
	accepted := control.New(in, func() { _ = in.Close() }, heartbeat, 0)
	go accepted.Run(control.Handler{Frame: func(kind byte, _ []byte) error {
		for _, entry := range entries {
			if kind == wire.FrameFollow {
				accepted.Send(wire.FrameEntry, entry.Append(nil))
			}
		}
		return nil
	}})
	a.result <- &homeconn.Home{Name: a.name, Conn: dialed}
	synctest.Wait()
	return accepted
}

func (f *fixture) isWatched(name string) bool {
	return f.read(func() bool { return f.WatchedLocked(keyOf(name)) != nil })
}

func TestMemberWatchesOnlyOtherLiveSignedHomes(t *testing.T) {
	unsigned := homeNamed("home")
	unsigned.Seal = nil
	for _, c := range []struct {
		name string
		self wirefmt.Metadata
		r    *roster.Record
		want bool
	}{
		{"home", asMember, homeNamed("home"), true},
		{"no home", asMember, member("home"), false},
		{"failed", asMember, homeNamed("home").With(roster.Failed), false},
		{"unsigned", asMember, unsigned, false},
		{"this node", asMember, peer(wirefmt.Metadata{Name: "self", Instance: 9, Home: true}), false},
		{"on a leaf", asLeaf, homeNamed("home"), false},
	} {
		run(t, c.self, func(f *fixture) {
			f.node.Store(c.r)
			f.want(c.name, f.read(f.WatchesAnyLocked), c.want)
		})
	}
}

func TestWatchLastsUntilTheHomeFails(t *testing.T) {
	run(t, asMember, func(f *fixture) {
		attempts, home := f.holdAttempts(), homeNamed("home")
		f.node.Store(home, home)
		f.want("connecting", f.read(f.IsConnectingLocked), true)
		f.want("watched while connecting", f.isWatched("home"), false)

		f.accept(<-attempts, alive(leaf("a"), "home"))
		f.node.Store(home)
		f.wantStatus(leaf("a"), roster.Alive)
		f.want("connecting after the answer", f.read(f.IsConnectingLocked), false)
		f.want("watched", f.isWatched("home"), true)

		f.node.Store(home.With(roster.Failed))
		f.want("watched after the failure", f.isWatched("home"), false)
		f.want("reported after the failure", f.isReported(leaf("a")), false)
		time.Sleep(time.Minute)
		f.want("further attempts", len(attempts), 0)
	})
}

func TestCheckingTheRoleAndAddingAWatchAreAtomic(t *testing.T) {
	run(t, asMember, func(f *fixture) {
		f.conns.Connected.Subscribe(func(*homeconn.Home) { f.t.Error("a leaf took a watch for its home") })
		attempts := f.holdAttempts()
		f.node.Store(homeNamed("home"))
		a := <-attempts
		f.switchRole(true)
		f.accept(a, alive(leaf("a"), "home"))
		f.wantStatus(leaf("a"), "")
		f.want("watches", f.read(f.WatchesAnyLocked), false)

		f.switchRole(false)
		f.want("watches as a member", f.read(f.WatchesAnyLocked), true)
	})
}

func TestWatchBacksOffUntilAConnectionHasLastedFourHeartbeats(t *testing.T) {
	run(t, asMember, func(f *fixture) {
		attempts := f.holdAttempts()
		f.node.Store(homeNamed("home"))
		a := <-attempts
		// refuseAfter refuses an attempt that has lasted for d, and checks how long after its start the next one follows.
		refuseAfter := func(d, want time.Duration) {
			f.t.Helper()
			begun := time.Now()
			time.Sleep(d)
			a.refuse()
			a = <-attempts
			if gap := time.Since(begun); gap < want*3/4 || gap > want {
				f.t.Errorf("got a gap of %v, want up to a quarter less than %v", gap, want)
			}
		}
		for _, want := range []time.Duration{100, 200, 400, 800, 1600, 2000} {
			refuseAfter(0, want*time.Millisecond)
		}
		f.want("only the first attempt counts as connecting", f.read(f.IsConnectingLocked), false)
		refuseAfter(time.Second, heartbeat)
		refuseAfter(4*heartbeat, 4*heartbeat)
		refuseAfter(0, heartbeat)
		refuseAfter(4*heartbeat+1, 4*heartbeat+1)
		refuseAfter(0, 200*time.Millisecond)
	})
}

func TestForbiddenHomeIsNotDialedUntilThePolicyIsReloaded(t *testing.T) {
	run(t, asMember, func(f *fixture) {
		attempts, begun := f.holdAttempts(), time.Now()
		f.node.Reject("home", identity.ErrRevoked)
		f.node.Store(homeNamed("home"))
		synctest.Wait()
		f.node.Reject("home", nil)
		<-attempts
		f.want("delay", time.Since(begun), 10*time.Second)
	})
}

func TestJoinWaitsBrieflyForTheListsOfHomes(t *testing.T) {
	const soon = 300 * time.Millisecond
	for _, c := range []struct {
		name string
		do   func(f *fixture, a attempt, cancel func())
		want time.Duration
	}{
		{"no answer", func(*fixture, attempt, func()) {}, time.Second},
		{"no list", func(f *fixture, a attempt, _ func()) {
			f.accept(a)
			f.conns.Changed.Notify()
		}, time.Second},
		{"list", func(f *fixture, a attempt, _ func()) { f.accept(a).Send(wire.FrameListed, wire.Listed(0)) }, soon},
		{"refusal", func(_ *fixture, a attempt, _ func()) { a.refuse() }, soon},
		{"cancellation", func(_ *fixture, _ attempt, cancel func()) { cancel() }, soon},
	} {
		run(t, asMember, func(f *fixture) {
			ctx, cancel := context.WithCancel(f.Ctx)
			defer cancel()
			attempts, begun, waited := f.holdAttempts(), time.Now(), make(chan time.Duration)
			f.node.Store(homeNamed("home"))
			go func() {
				f.AwaitWatches(ctx)
				waited <- time.Since(begun)
			}()
			time.Sleep(soon)
			c.do(f, <-attempts, cancel)
			f.want(c.name, <-waited, c.want)
		})
	}
}

func (f *fixture) misses(name string) bool {
	return f.read(func() bool { return f.MissesLeavesLocked(name) })
}

func TestObserverMissesAReferredLeafUnlessOneOfItsHomesResponds(t *testing.T) {
	run(t, asObserver, func(f *fixture) {
		attempts := f.holdAttempts()
		f.node.Store(homeNamed("home"))
		home := f.accept(<-attempts, wire.Entry{Key: keyOf("a"), Homes: []string{"absent", "other"}})
		f.want("misses any", f.misses(""), true)
		f.want("misses a", f.misses("a"), true)
		f.want("misses b", f.misses("b"), false)

		other := f.home("other")
		f.want("with a responsive home", f.misses(""), false)
		other.makeLate()
		f.want("with a late home", f.misses(""), true)
		f.frame(other, wire.FrameListed, wire.Listed(0))
		f.want("with a late home that has answered", f.misses(""), false)
		other.Behind.Store(true)
		f.want("with a late home that is behind", f.misses(""), true)

		f.node.Store(leaf("a"))
		f.want("while the leaf is alive", f.misses(""), false)
		f.locked(func() { f.Roster.RemoveLocked(leaf("a")) })
		f.want("after its removal", f.misses(""), false)

		for _, entry := range []wire.Entry{{Key: keyOf("a")}, {Key: keyOf("a"), Homes: []string{"absent"}, Down: wire.DownListed}} {
			home.Send(wire.FrameEntry, wire.Entry{Key: keyOf("a"), Homes: []string{"absent"}}.Append(nil))
			home.Send(wire.FrameEntry, entry.Append(nil))
			f.want("after the referral was withdrawn", f.misses(""), false)
		}
	})
}

func TestObserverMissesLeavesIfNoPermittedHomeResponds(t *testing.T) {
	run(t, asObserver, func(f *fixture) {
		attempts := f.holdAttempts()
		f.want("without homes", f.misses(""), false)
		f.node.Store(homeNamed("home"))
		f.want("while connecting", f.misses(""), false)
		(<-attempts).refuse()
		f.want("after a refusal", f.misses(""), true)
		f.node.Reject("home", identity.ErrRevoked)
		f.want("if the home is forbidden", f.misses(""), false)
		f.node.Reject("home", nil)
		f.home("other")
		f.want("if another home responds", f.misses(""), false)
	})
}
