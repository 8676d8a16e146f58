package broadcast

import (
	"maps"
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/parley-mesh/parley/internal/testutil/property"
)

type carrierModel struct {
	held       []heldMessage
	lastBatch  time.Time
	goneChecks int // consecutive sweeps at which the carrier was not alive
}

func (c *carrierModel) bytes() (bytes int) {
	for _, m := range c.held {
		bytes += len(m.payload) + entryOverhead
	}
	return bytes
}

func positionsOf(messages []heldMessage) (positions []uint64) {
	for _, m := range messages {
		positions = append(positions, m.position)
	}
	return positions
}

type carriersMachine struct {
	carriers carriers
	model    map[uint64]*carrierModel
}

// messageSizes maps each carrier to the size of its messages. The sizes differ so that the carriers never tie for the
// most bytes held.
var messageSizes = map[uint64]int{1: 4 << 20, 2: 3<<20 + 1}

func (m *carriersMachine) totalBytes() (bytes int) {
	for _, c := range m.model {
		bytes += c.bytes()
	}
	return bytes
}

func (m *carriersMachine) note(t *rapid.T) {
	h := batchHeader{carrier: rapid.Uint64Range(1, 2).Draw(t, "carrier"), first: rapid.Uint64Range(0, 8).Draw(t, "first")}
	h.settled = rapid.Uint64Range(0, h.first).Draw(t, "settled")
	var batch []heldMessage
	for i := range rapid.Uint64Range(0, 5).Draw(t, "count") {
		batch = append(batch, heldMessage{payload: payloadCharged(messageSizes[h.carrier]), position: h.first + i})
	}
	if got, want := m.carriers.note(h, nil, batch), len(m.model) == 0; got != want {
		t.Fatalf("a watcher is needed: got %v, want %v", got, want)
	}

	if m.model[h.carrier] == nil {
		m.model[h.carrier] = new(carrierModel)
	}
	c := m.model[h.carrier]
	c.lastBatch = time.Now()
	for _, message := range batch {
		if !slices.ContainsFunc(c.held, func(held heldMessage) bool { return held.position >= message.position }) {
			c.held = append(c.held, message)
		}
	}
	c.held = slices.DeleteFunc(c.held, func(held heldMessage) bool { return held.position < h.settled })
	for m.totalBytes() > 16<<20 {
		largest := slices.MaxFunc(slices.Collect(maps.Values(m.model)), func(a, b *carrierModel) int { return a.bytes() - b.bytes() })
		largest.held = largest.held[1:]
	}
}

func (m *carriersMachine) sweep(t *rapid.T) {
	isAlive := map[uint64]bool{1: rapid.Bool().Draw(t, "isAlive1"), 2: rapid.Bool().Draw(t, "isAlive2")}
	orphans, anyLeft := m.carriers.sweep(func(instance uint64) bool { return isAlive[instance] })
	for instance, c := range m.model {
		c.goneChecks++
		if isAlive[instance] {
			c.goneChecks = 0
		}
		var want []uint64
		if time.Since(c.lastBatch) > 2*time.Minute {
			delete(m.model, instance)
		} else if c.goneChecks >= 2 {
			want, c.held = positionsOf(c.held), nil
		}
		if got := positionsOf(orphans[instance]); !slices.Equal(got, want) {
			t.Fatalf("carrier %d: got the orphans %v, want %v", instance, got, want)
		}
	}
	if want := len(m.model) > 0; anyLeft != want {
		t.Fatalf("some carrier is left: got %v, want %v", anyLeft, want)
	}
}

func (m *carriersMachine) check(t *rapid.T) {
	if got, want := m.carriers.heldBytes, m.totalBytes(); got != want {
		t.Fatalf("got %d held bytes, want %d", got, want)
	}
	for instance := range messageSizes {
		if got, want := m.carriers.has(instance), m.model[instance] != nil; got != want {
			t.Fatalf("carrier %d is known: got %v, want %v", instance, got, want)
		}
	}
	for instance, c := range m.model {
		if got, want := positionsOf(m.carriers.byInstance[instance].held), positionsOf(c.held); !slices.Equal(got, want) {
			t.Fatalf("carrier %d: got the positions %v, want %v", instance, got, want)
		}
	}
}

func TestCarriersHoldUnsettledMessagesUntilTheyAreOrphaned(t *testing.T) {
	property.Check(t, 300, func(t *rapid.T) {
		rapid.SyncTest(t, func(t *rapid.T) {
			m := &carriersMachine{model: make(map[uint64]*carrierModel)}
			wait := func(*rapid.T) { time.Sleep(time.Minute) }
			t.Repeat(map[string]func(*rapid.T){"note": m.note, "sweep": m.sweep, "wait": wait, "": m.check})
		})
	})
}

func TestNumberOfCarriersIsBounded(t *testing.T) {
	var cs carriers
	for instance := range uint64(maxCarriers + 1) {
		cs.note(batchHeader{carrier: instance + 1}, nil, nil)
	}
	if got := len(cs.byInstance); got != maxCarriers {
		t.Errorf("got %d carriers, want %d", got, maxCarriers)
	}
}
