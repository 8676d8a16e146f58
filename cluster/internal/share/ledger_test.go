package share

import (
	"math/rand/v2"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/wire"
)

func TestLedgerCountsUpToTheFirstHole(t *testing.T) {
	for seed := range uint64(200) {
		random := rand.New(rand.NewPCG(seed, 0))
		var l ledger
		var has [64]bool
		for range 80 {
			from := random.Uint64N(56)
			to := from + 1 + random.Uint64N(4)
			l.add(1, wire.Numbers{From: from, To: to})
			for i := from; i < to; i++ {
				has[i] = true
			}
			if got, want := l.origins[1].have, slices.Index(has[:], false); got != uint64(want) {
				t.Fatalf("seed %d: got have %d, want %d", seed, got, want)
			}
		}
	}
}

func TestLedgerDistinguishesLateFromLostAndForgetsOldOrigins(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		gone := func(uint64) bool { return false }
		var ahead, behind ledger
		ahead.add(1, wire.Numbers{To: 9})
		if behind.hasLost(ahead.sample(gone)) {
			t.Error("a change that has only just been made counts as lost")
		}
		time.Sleep(lateTime)
		behind.add(1, wire.Numbers{To: 1})
		if behind.hasLost(ahead.sample(gone)) {
			t.Error("changes that arrive in order count as lost")
		}
		time.Sleep(lateTime)
		behind.add(1, wire.Numbers{From: 2, To: 9})
		if !behind.hasLost(ahead.sample(gone)) {
			t.Error("a gap does not count as a loss")
		}
		behind.adopt(ahead.all())
		if behind.hasLost(ahead.sample(gone)) {
			t.Error("the gap remains after a fetch")
		}
		for origin := range uint64(3 * maxGone) {
			time.Sleep(time.Minute)
			ahead.add(2+origin, wire.Numbers{To: 1})
			behind.add(2+origin, wire.Numbers{To: 1})
			if ahead.hasLost(behind.sample(gone)) || behind.hasLost(ahead.sample(gone)) || len(ahead.all()) > maxGone {
				t.Fatalf("after %d origins: a forgotten origin counts as lost, or too many (%d) are kept", origin, len(ahead.all()))
			}
		}
	})
}
