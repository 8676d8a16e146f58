package broadcast

import (
	"slices"
	"testing"

	"github.com/parley-mesh/parley/internal/net/underlay"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/internal/testutil/property"
	"pgregory.net/rapid"
)

// restarts maps each name to its current instance. Instances are numbered from 1.
type restarts map[string]uint64

func (r restarts) Lineage(name string, _ uint64) underlay.Lineage {
	lineage := underlay.Lineage{Current: r[name]}
	for instance := uint64(1); instance < r[name]; instance++ {
		lineage.Former = append(lineage.Former, instance)
	}
	return lineage
}

type routed struct {
	clusterNode
	router underlay.NodeRouter
}

func (r routed) Router() underlay.NodeRouter { return r.router }

type lineageRouter struct {
	underlay.Lineages
	underlay.Paths
	underlay.Inspector
	underlay.Substituter
}

func TestOldInstanceIsRejectedOnceTheCurrentOneHasDelivered(outer *testing.T) {
	senders := rapid.SampledFrom([]string{"x", "y"})
	property.Check(outer, 30, func(t *rapid.T) {
		rapid.SyncTest(t, func(t *rapid.T) {
			a := newNetwork(t).add("a", nil, Config{})
			current := restarts{"x": 1, "y": 1}
			a.all.node = routed{a, lineageRouter{Lineages: current}}
			hasDelivered := make(map[string]bool) // whether the current instance of each name has delivered a message
			var seq, rejected uint64
			var want []key
			t.Repeat(map[string]func(*rapid.T){
				"restart": func(t *rapid.T) {
					name := senders.Draw(t, "name")
					current[name]++
					hasDelivered[name] = false
				},
				"send": func(t *rapid.T) {
					name := senders.Draw(t, "name")
					instance := rapid.Uint64Range(max(1, current[name]-1), current[name]).Draw(t, "instance")
					seq++
					var wantErr error
					if instance != current[name] && hasDelivered[name] {
						wantErr = errOvertaken
						rejected++
					} else {
						want = append(want, key{name, wirefmt.NewID(instance, seq)})
					}
					hasDelivered[name] = hasDelivered[name] || instance == current[name]
					if _, err := a.all.accept(t.Context(), name, broadcastFrom(outer, name, instance, seq, "")); err != wantErr {
						t.Fatalf("instance %d of %s: got %v, want %v", instance, name, err, wantErr)
					}
				},
			})
			if !slices.EqualFunc(a.got.msgs, want, func(m Message, k key) bool { return m.key() == k }) {
				t.Fatalf("handled %v, want %v", a.got.msgs, want)
			}
			if got := a.all.Stats().Dropped; got != rejected {
				t.Fatalf("got %d dropped messages, want %d", got, rejected)
			}
		})
	})
}
