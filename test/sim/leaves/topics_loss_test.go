//go:build integration

package leaves

import (
	"errors"
	"net/netip"
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/testutil/simnet"
	"github.com/parley-mesh/parley/pubsub"
)

// wantIncomplete publishes with Acked, and expects a failure.
func (w *world) wantIncomplete(n *node, topic string) {
	w.t.Helper()
	if r, err := n.Topics.Publish(w.t.Context(), topic, nil, pubsub.Acked); !errors.Is(err, pubsub.ErrIncomplete) || r.Complete() {
		w.t.Errorf("%s from %s: %+v, %v, want ErrIncomplete", topic, n.Name(), r, err)
	}
}

func (w *world) wantDropped(n *node, want uint64) {
	w.t.Helper()
	if got := n.Topics.Stats().Dropped; got != want {
		w.t.Errorf("%s has dropped %d copies, want %d", n.Name(), got, want)
	}
}

func TestLeafThatBootsOfflineHoldsItsMessages(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		hub := w.member("hub")
		readings := w.subscribe(hub, "readings")
		w.office = w.net.AddSite(netip.MustParseAddr("203.0.113.1"), simnet.NATDrops)
		w.office.SetUplink(simnet.Fault{Cut: true})
		sensor := w.prepare("sensor", true, device)
		if r := w.publish(sensor, "readings", "held"); r.Complete() {
			t.Errorf("the receipt is complete: %+v", r)
		}
		w.wantIncomplete(sensor, "readings")

		w.office.SetUplink(simnet.Fault{})
		must(t, sensor.Join(t.Context()))
		w.receives(readings, "[held] missed 1")
		w.wantDropped(sensor, 1)
	})
}

func TestCutOffLeafDoesNotClaimThatNobodySubscribes(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		hub := w.member("hub")
		sensor := w.leaf("sensor", device)
		w.publish(sensor, "readings", "before")
		heal := w.cut(sensor)
		time.Sleep(3 * time.Minute)
		readings := w.subscribe(hub, "readings")
		w.wantIncomplete(sensor, "readings")
		w.publish(sensor, "readings", "expires")
		time.Sleep(time.Minute)
		w.publish(sensor, "readings", "not held")
		w.wantDropped(sensor, 3)

		heal()
		w.receives(readings, "[] missed 3")
		w.wantDropped(sensor, 3)
		w.handledBy(sensor, "readings", "hub")
	})
}

func TestCopiesForAFailedSubscriberAreCounted(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		hub, collector := w.member("hub"), w.member("collector")
		sensor, panel := w.leaf("sensor", device), w.leaf("panel", device)
		w.subscribe(collector, "readings.*")
		w.subscribe(collector, "alarms", pubsub.Group("pagers"))
		w.subscribe(panel, "commands")
		w.publish(sensor, "readings.1", "", pubsub.Acked)
		w.publish(sensor, "alarms", "", pubsub.Acked)
		w.publish(hub, "alarms", "", pubsub.Acked)

		collector.process.Kill()
		w.cut(panel)
		w.until("both have failed", func() bool { return list([]*node{hub, sensor}, []*node{collector, panel}, cluster.Failed) })
		time.Sleep(time.Second)
		for range 10 {
			w.publish(sensor, "readings.1", "")
			w.publish(sensor, "alarms", "")
			w.publish(hub, "commands", "") // the hub has never fetched the panel's patterns
		}
		w.wantDropped(sensor, 20)
		w.wantDropped(hub, 10)

		// This message is also held until the homes answer, but it must be counted only once.
		w.cut(sensor)
		time.Sleep(3 * time.Minute)
		w.publish(sensor, "readings.2", "")
		time.Sleep(time.Minute)
		w.wantDropped(sensor, 21)
	})
}

func TestFormerLeafThatBootsOfflineHoldsItsMessages(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		hub := w.member("hub")
		readings := w.subscribe(hub, "readings")
		w.office = w.net.AddSite(netip.MustParseAddr("203.0.113.1"), simnet.NATDrops)
		dir := t.TempDir()
		withData := func(cfg *parley.Config) { cfg.Cluster.DataDir = dir }
		sensor := w.leaf("sensor", withData)
		time.Sleep(time.Minute)
		must(t, sensor.Shutdown(t.Context()))

		w.office.SetUplink(simnet.Fault{Cut: true})
		sensor = w.prepare("sensor", true, withData)
		w.publish(sensor, "readings", "held")
		w.wantIncomplete(sensor, "readings")
		w.office.SetUplink(simnet.Fault{})
		must(t, sensor.Join(t.Context()))
		w.receives(readings, "[held] missed 1")
	})
}
