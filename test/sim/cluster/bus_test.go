package cluster

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/sp"
	"github.com/parley-mesh/parley/test/tools/harness"
)

// Nodes that join a bus by name receive each other's messages exactly once, also after a crash, a restart and a
// leave.
func TestBusJoinsByName(t *testing.T) {
	harness.Simulate(t, func(t *testing.T) {
		nodes := harness.Start(t, 4, harness.Options{})
		buses := make(map[string]*sp.Bus)
		join := func(n *harness.Node) {
			t.Helper()
			bus, err := sp.NewBus(n.SP())
			if err != nil {
				t.Fatal(err)
			}
			t.Cleanup(func() { _ = bus.Close() })
			if _, err := bus.Join(n.Cluster, "chat"); err != nil {
				t.Fatal(err)
			}
			buses[n.Name] = bus
		}
		// exchange has every node send one message, and checks that every other node receives it exactly once.
		round := 0
		exchange := func(what string) {
			t.Helper()
			round++
			for name, bus := range buses {
				testwait.For(t, fmt.Sprintf("%s: %s is connected to the others", what, name), func() bool {
					peers := bus.Peers()
					for _, p := range peers {
						if !p.Connected {
							return false
						}
					}
					return len(peers) == len(buses)-1
				})
			}
			for name, bus := range buses {
				if err := bus.Send(fmt.Appendf(nil, "%s %d", name, round)); err != nil {
					t.Fatal(err)
				}
			}
			for name, bus := range buses {
				heard := make(map[string]bool)
				for range len(buses) - 1 {
					m, err := bus.Recv(within(t))
					if err != nil {
						t.Fatalf("%s: %s: %v", what, name, err)
					}
					heard[string(m.Body)] = true
				}
				for from := range buses {
					if from != name && !heard[fmt.Sprintf("%s %d", from, round)] {
						t.Errorf("%s: %s received %v, want a message from %s", what, name, heard, from)
					}
				}
				ctx, cancel := context.WithTimeout(t.Context(), 10*time.Millisecond)
				if m, err := bus.Recv(ctx); err == nil {
					t.Errorf("%s: %s received the extra message %q", what, name, m.Body)
				}
				cancel()
			}
		}
		for _, n := range nodes {
			join(n)
		}
		exchange("all four")

		nodes[1].Kill()
		_ = buses["node2"].Close()
		delete(buses, "node2")
		exchange("without node2")
		join(nodes[1].Restart())
		exchange("with node2 again")

		_ = buses["node3"].Close()
		delete(buses, "node3")
		nodes[2].Leave()
		exchange("without node3")
	})
}
