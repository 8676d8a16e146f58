package cluster

import (
	"log/slog"
	"net/netip"
	"testing"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/auth/pki"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/internal/testutil/fuzzing"
)

// No user message from a holder of the gossip key changes the members of a cluster with certificates.
func FuzzSignedMessages(f *testing.F) {
	w := newPKI(f)
	quiet := func(c *Config) { c.Logger = slog.New(slog.DiscardHandler) }
	n, other := w.start(f, "a", quiet), w.start(f, "b", quiet)
	join(f, other, n)
	converge(f, n, other)
	record := recordOf(other)
	fuzzing.Add(f, wire.UserMsg(wire.MsgRecord, record))
	fuzzing.Add(f, wire.UserMsg(wire.MsgAnswer, []byte{0, 1}, record))
	fuzzing.Add(f, wire.UserMsg(wire.MsgRecord, recordOf(newPKI(f).start(f, "c", quiet)))) // signed by another CA
	f.Fuzz(func(t *testing.T, b []byte) {
		fuzzing.Allocs(t, len(b), func() { n.handleMsg(b) })
		if m := n.Members(); len(m) != 2 || m[1].Instance != other.Instance() || m[1].Status == Left {
			t.Errorf("message %x changed the members to %+v", b, m)
		}
	})
}

func TestCheckProvesNameAndInstance(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w := newPKI(t)
		a, b := w.start(t, "a"), w.start(t, "b")
		for _, c := range []struct {
			name, key string
			want      bool
		}{{"b", b.key, true}, {"b", roster.Key("b", 1), false}, {"c", b.key, false}} {
			r := *b.roster.Self()
			if r.Name, r.Key = c.name, c.key; a.liveness.IsRunning(t.Context(), &r, time.Second) != c.want {
				t.Errorf("%+v: isRunning = %t", c, !c.want)
			}
		}
	})
}

func TestRestartCausesNoChecks(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w := newPKI(t)
		a, b := w.start(t, "a"), w.start(t, "b")
		join(t, b, a)
		must(t, b.Close())
		join(t, w.start(t, "b", withBind(b.Addr())), a)
		time.Sleep(time.Minute)
		if checks := a.Stats().Asked; checks != 0 || a.liveInstances("b") != 1 {
			t.Errorf("got %d checks and %d live instances, want 0 and 1", checks, a.liveInstances("b"))
		}
	})
}

// A member that announces many instances at a third party's address causes only a few connections there.
func TestChecksOfOneNameAreLimited(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w := newPKI(t)
		a, mallory := w.start(t, "a"), w.security(t, "mallory", pki.Leaf{})
		for i := range uint64(100) {
			a.liveness.MergeRecord(signed(t, mallory, wirefmt.Metadata{Instance: i + 1}, netip.AddrPortFrom(loopback, 9)))
			time.Sleep(10 * time.Millisecond)
		}
		if checks := a.Stats().Asked; checks == 0 || checks > 16 || len(a.Members()) != 1 {
			t.Errorf("got %d checks in a second and members %v, want 1 to 16 checks and no new member", checks, a.Members())
		}
	})
}

func TestRestartInFullCluster(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w := newPKI(t)
		a, b := w.start(t, "a", func(c *Config) { c.MaxMembers = 4 }), w.start(t, "b")
		join(t, b, a)
		must(t, b.Close())
		waitStatus(t, a, "b", Failed)
		operator := w.security(t, "operator", pki.Leaf{})
		for i := range uint64(4) { // replayed observers
			if err := announceSigned(t, a, operator, wirefmt.Metadata{Instance: i + 1, Observer: true}, netip.AddrPortFrom(loopback, 9)); (err == roster.ErrFull) != (i == 3) {
				t.Fatalf("observer %d: got %v, want roster.ErrFull only for observer 3", i, err)
			}
		}
		join(t, w.start(t, "b"), a)
		join(t, w.start(t, "new"), a)
		time.Sleep(20 * time.Second)
		if status(a, "b") != Alive || status(a, "new") != "" {
			t.Errorf("got members %v, want b alive and new unlisted", a.Members())
		}
	})
}

// memberlist never contacts a node that it considers dead, so only liveness checks can reconnect these two nodes.
func TestMutualVerdictsHeal(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w := newPKI(t)
		a, b := w.start(t, "a"), w.start(t, "b")
		join(t, b, a)
		time.Sleep(5 * time.Second)
		events := watch(t, a)
		a.liveness.DeclareLeft(b.key)
		b.liveness.DeclareLeft(a.key)
		time.Sleep(time.Millisecond)
		must(t, b.SetTags(map[string]string{"new": "tag"}))
		time.Sleep(time.Minute)
		if events.of("b") != "updated" || a.ml.NumMembers() != 2 || b.ml.NumMembers() != 2 {
			t.Errorf("got events %q and memberlist sizes %d and %d, want only updated and 2 each", events.of("b"), a.ml.NumMembers(), b.ml.NumMembers())
		}
	})
}

// Replaying the record of a dead instance with a higher epoch must not stop the liveness checks of the listed
// instance.
func TestReplayDoesNotDisplaceChecks(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w := newPKI(t)
		a, b, dead := w.start(t, "a"), w.start(t, "b"), w.start(t, "b", withEpoch(1<<50))
		must(t, dead.Close())
		join(t, b, a)
		events := watch(t, a)
		for range 2 { // before the verdict, and after it
			a.liveness.MergeRecord(recordOf(dead))
			a.transport.Inject(verdict(wire.KindDead, b.key, b.key, lastIncarnation))
			time.Sleep(3 * time.Second)
		}
		if got := events.of("b"); got != "" {
			t.Errorf("got events %s, want none", got)
		}
	})
}
