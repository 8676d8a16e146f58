package leaf

import (
	"testing"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
)

func TestLeafRedialsOnlyTheMembersThatNoHomeDials(t *testing.T) {
	run(t, func(f *fixture) {
		started := time.Now()
		f.want("failed, without a home", f.leaf.MustDial("b", true, started), false)
		f.want("left, without a home", f.leaf.MustDial("b", false, started), true)
		f.isSlow = true
		f.connect("a")
		f.store(f.members["b"])
		f.want("the home is unknown", f.leaf.MustDial("b", true, started.Add(time.Hour)), true)
		f.store(f.members["a"])
		f.want("the home had just started", f.leaf.MustDial("b", true, started.Add(time.Minute)), true)
		f.want("the home was running", f.leaf.MustDial("b", true, started.Add(time.Minute+1)), false)
		f.want("the member is not listed", f.leaf.MustDial("c", true, started.Add(time.Hour)), true)
	})
}

func TestHomeIsIntroducedToAHomeThatItDoesNotList(t *testing.T) {
	run(t, func(f *fixture) {
		f.isSlow = true
		f.connect("a")
		f.connect("b")
		f.connect("c")
		a, b := f.home("a"), f.home("b")
		f.sendList(a, "a")
		f.sendList(f.home("c"), "d") // does not list itself, so its instance is unknown
		sleep(0)
		f.want("apart before b's list", f.leaf.Introduce() || f.wantsRejoin(), false)

		f.sendList(b, "a", "b", "c")
		sleep(0)
		f.want("rejoin", f.wantsRejoin(), true)
		introduction := wire.Addressed(f.members["a"].Key, wire.UserMsg(wire.MsgRecord, f.members["b"].Raw))
		f.want("messages for a", a.take(wire.FrameMsg), [][]byte{introduction})
		f.want("messages for b", len(b.take(wire.FrameMsg)), 0)

		for _, step := range []struct {
			wait time.Duration
			sent int
		}{{0, 1}, {4*time.Second - 1, 0}, {1, 1}} {
			sleep(step.wait)
			f.want("apart", f.leaf.Introduce(), true)
			sleep(0)
			f.want("repeats", len(a.take(wire.FrameMsg)), step.sent)
		}
		b.isFrozen.Store(true)
		sleep(3 * time.Second)
		f.want("apart while b is late", f.leaf.Introduce(), false)
	})
}

func TestLeafWithOneHomeAsksAnotherMemberForRevocations(t *testing.T) {
	run(t, func(f *fixture) {
		wantOpinion := func(after time.Duration, want string) {
			f.Helper()
			sleep(after)
			var name string
			if r := f.leaf.SecondOpinion(); r != nil {
				name = r.Name
			}
			f.want("member", name, want)
		}
		f.connect("a")
		f.connect("b")
		wantOpinion(0, "")
		f.home("b").hangUp()
		f.store(f.members["c"].With(roster.Left), f.members["d"].With(roster.Left))
		wantOpinion(0, "b")
		wantOpinion(290*time.Second, "")
		wantOpinion(10*time.Second, "b")

		f.store(f.members["b"].With(roster.Failed)) // the home now seems isolated
		wantOpinion(10*time.Second-1, "")
		wantOpinion(1, "b")
		f.store(f.members["b"].With(roster.Left))
		wantOpinion(time.Minute, "")
	})
}
