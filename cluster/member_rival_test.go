package cluster

import (
	"testing"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

func TestOnlyANodeWithTheSameCertifiedNameCountsAsARival(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w := newPKI(t)
		holder, liar := w.start(t, "holder"), w.start(t, "liar")
		join(t, liar, holder)
		claim := wire.Rival{Instance: 1, Epoch: 1, Uptime: time.Hour, Addr: liar.address()}
		ask := func(from *Node) (outcome byte, err error) {
			return from.conflicts.askInstance(testContext(t), nil, holder.roster.Self(), claim, time.Minute)
		}
		if outcome, err := ask(liar); outcome != wire.Connected || holder.stopping() {
			t.Fatalf("another member got the outcome %d and %v, and stopped the holder: %t", outcome, err, holder.stopping())
		}
		_, _ = ask(w.start(t, "holder")) // the holder may stop before it answers
		testwait.Receive(t, "the holder yields to an older node with its name", holder.Done())
	})
}
