//go:build integration

package leaves

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/internal/testutil/simnet"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

// sensors starts leaves that have each published a reading.
func (w *world) sensors(count int) (all []*node) {
	for i := range count {
		n := w.leaf(fmt.Sprint("dev-", i), device)
		w.publish(n, "readings", "before")
		all = append(all, n)
	}
	return all
}

// largeFleet starts a home with enough leaves to announce a redial window to those that join later.
func (w *world) largeFleet() (home *node) {
	w.quiet = true
	home = w.member("hub")
	for i := range 300 {
		w.leaf(fmt.Sprint("idle-", i), device)
	}
	return home
}

// collector starts a member that accepts no leaves, and counts the SYNs that reach its host. After a burst of two,
// the host accepts one connection per gap and drops the other SYNs.
func (w *world) collector(gap time.Duration) (_ *node, syns *atomic.Int64) {
	n := w.prepare("collector", false, func(cfg *parley.Config) { cfg.Cluster.MaxLeaves = -1 })
	syns = new(atomic.Int64)
	var due time.Time // the network serializes the calls
	w.net.Firewall(n.first, func(_ uint16, udp bool) bool {
		if udp {
			return true
		}
		syns.Add(1)
		if earliest := time.Now().Add(-gap); due.Before(earliest) {
			due = earliest
		}
		if due.After(time.Now()) {
			return false
		}
		due = due.Add(gap)
		return true
	})
	must(w.t, n.Join(w.t.Context()))
	return n, syns
}

func TestSlowCollectorIsNotStormed(t *testing.T) {
	testwait.LongOnly(t)
	simulate(t, func(t *testing.T, w *world) {
		w.quiet = true
		w.members(3)
		first, _ := w.collector(0)
		w.subscribe(first, "readings")
		sensors := w.sensors(60)
		must(t, first.Shutdown(t.Context()))

		begun := time.Now()
		second, syns := w.collector(time.Second / 2)
		in := w.listen(second, "readings")
		time.Sleep(3 * time.Second)
		for _, n := range sensors {
			go func() { _, _ = n.Topics.Publish(t.Context(), "readings", []byte("after")) }()
		}
		w.until("all readings arrive", func() bool { return in.count() == len(sensors) })
		took := time.Since(begun)
		time.Sleep(time.Minute) // count any dials that continue
		t.Logf("%d SYNs, and all readings after %v", syns.Load(), took)
		if syns.Load() > 2100 || took > 80*time.Second {
			t.Error("want at most 2,100 SYNs and 80 s")
		}
	})
}

func TestLargeFleetSpreadsItsFirstFetches(t *testing.T) {
	testwait.LongOnly(t)
	simulate(t, func(t *testing.T, w *world) {
		w.quiet = true
		w.members(1)
		sensors := w.sensors(300)
		time.Sleep(time.Minute) // until the home has announced the size of the fleet
		collector, syns := w.collector(0)
		time.Sleep(5 * time.Second)
		before := syns.Load()
		in := w.listen(collector, "readings")
		time.Sleep(150 * time.Millisecond)
		if early := syns.Load() - before; early > 150 {
			t.Errorf("%d of %d publishers have dialed within 150 ms", early, len(sensors))
		}
		// A publisher with a message to send skips its random delay.
		for _, n := range sensors[:20] {
			go func() { _, _ = n.Topics.Publish(t.Context(), "readings", []byte("after")) }()
		}
		w.within(350*time.Millisecond, "the readings arrive", func() bool { return in.count() == 20 })
		must(t, w.known(in, time.Second))
	})
}

func TestNewCollectorDialsFewPublishers(t *testing.T) {
	testwait.LongOnly(t)
	simulate(t, func(t *testing.T, w *world) {
		w.quiet = true
		w.members(1)
		w.sensors(40)
		collector, _ := w.collector(0)
		time.Sleep(5 * time.Second)
		must(t, w.known(w.listen(collector, "readings"), time.Second))
		time.Sleep(5 * time.Second)
		if dialed := collector.Mail.Stats().Dials; dialed > 10 {
			t.Errorf("the collector has dialed %d of 40 publishers, which connect to it anyway", dialed)
		}
	})
}

func TestLeafReconnectsPromptlyAfterCollectorOutage(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.quiet = true
		w.members(2)
		collector, _ := w.collector(0)
		for i := range 12 { // the outages end at different phases of the retries
			leaf := w.leaf(fmt.Sprint("dev-", i), device)
			outage := 10*time.Second + time.Duration(i)*450*time.Millisecond
			time.AfterFunc(outage, w.net.Firewall(collector.first, func(_ uint16, udp bool) bool { return udp }))
			ctx, cancel := context.WithTimeout(t.Context(), outage+3*time.Second)
			took := timed(func() { must(t, leaf.Mail.Send(ctx, "collector", "reading", nil)) })
			cancel()
			if took < outage {
				t.Fatalf("the send succeeded after %v, before the outage ended", took)
			}
		}
	})
}

func TestFewPublishersInALargeFleetConfirmPromptly(t *testing.T) {
	testwait.LongOnly(t)
	simulate(t, func(t *testing.T, w *world) {
		w.largeFleet()
		w.sensors(40)
		collector, _ := w.collector(0)
		time.Sleep(5 * time.Second)
		must(t, w.known(w.listen(collector, "readings"), 12*leafTrip))
	})
}

// A publisher that has closed its topics never fetches, so each one needs a notification.
func TestHighLatencyDoesNotPauseNotifications(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.quiet = true
		w.members(1)
		for _, n := range w.sensors(12) {
			must(t, n.Topics.Close())
		}
		collector, _ := w.collector(0)
		w.net.Add(simnet.Fault{Hits: anyFar, Latency: 150 * time.Millisecond})
		time.Sleep(time.Minute)
		must(t, w.known(w.listen(collector, "readings"), 10*time.Second))
	})
}
