//go:build integration

package examples

import (
	"strings"
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/test/tools/harness"
)

// wantOnlyTopics fails the test if out has a message with any other topic.
func wantOnlyTopics(t *testing.T, out string, topics ...string) {
	t.Helper()
	for line := range strings.Lines(out) {
		asked := strings.Contains(line, " is at ")
		for _, topic := range topics {
			asked = asked || strings.HasPrefix(line, topic+" ")
		}
		if !asked {
			t.Errorf("got %q, want only the topics %q", line, topics)
		}
	}
}

func TestPrices(t *testing.T) {
	ex := newExample(t, "prices")
	publisher := ex.Run("publish", "node1", "--bind", "127.0.0.1:0", "--interval", "20ms")
	addr := publisher.Await(`node1 is at (\S+)`)[1]
	metals := ex.Run("watch", "node2", "--join", addr, "gold", "silver")
	all := ex.Run("watch", "node3", "--join", addr)
	metals.Await(`^gold \d+\.\d\d$`)
	metals.Await(`^silver \d+\.\d\d$`)
	all.Await(`^copper \d+\.\d\d$`)

	// Watchers also receive from a second publisher.
	pub := ex.Run("publish", "node4", "--join", addr, "--interval", "20ms")
	pub.Await(`node4 is at`)
	publisher.Interrupt()
	publisher.End(0)
	copper := func() int { return strings.Count(all.Out(), "copper") }
	seen := copper()
	testwait.For(t, "prices of node4", func() bool { return copper() > seen+3 })

	for _, p := range []*harness.Process{metals, all, pub} {
		p.Interrupt()
		p.End(0)
	}
	wantOnlyTopics(t, metals.Out(), "gold", "silver")
}

func TestPricesWithCommandLine(t *testing.T) {
	testwait.LongOnly(t)
	ex := newExample(t, "prices")
	addr := ex.Agent("node1").Addr
	pub := ex.Parley("sp", "pub", "--listen", "prices", "-D", "gold 2412.50", "--interval", "0.02")
	pub.Await(`offering prices`)
	watcher := ex.Run("watch", "node2", "--join", addr, "gold")
	watcher.Await(`^gold 2412\.50$`)
	pub.Interrupt()
	pub.End(0)

	ex.Run("publish", "node3", "--join", addr, "--interval", "20ms").Await(`node3 is at`)
	sub := ex.Parley("sp", "sub", "--dial", "prices", "--subscribe", "silver ", "--count", "3")
	wantOnlyTopics(t, sub.End(0), "silver")
	watcher.Interrupt()
	watcher.End(0)
}
