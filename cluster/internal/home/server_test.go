package home

import (
	"slices"
	"testing"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/wire"
)

func TestWelcomeDescribesTheHomeAndTheClient(t *testing.T) {
	run(t, func(f *fixture) {
		got := slices.Concat(f.connect(record("a", 2, asLeaf)).take(wire.FrameWelcome)...)
		f.want("welcome", got, wire.Welcome{SeenAs: clientAddr, Time: time.Now(), KeyID: "key1", Level: wire.Level}.Append(nil))
	})
}

func TestSilentClientIsDroppedAfterItsClampedHeartbeat(t *testing.T) {
	for asked, granted := range map[time.Duration]time.Duration{0: 100 * time.Millisecond, 7 * time.Second: 7 * time.Second, time.Hour: 30 * time.Second} {
		run(t, func(f *fixture) {
			far, near := f.pipe()
			go far.Read() // the welcome
			var events []string
			f.server.Dropped.Subscribe(func(*Client) { events = append(events, "dropped") })
			admitted := func() { events = append(events, "admitted") }
			begun := time.Now()
			err := f.server.Serve(f.Ctx, Hello{Conn: near, Stream: f, Record: record("a", 2, asLeaf), Heartbeat: asked, Admitted: admitted})
			f.want("failed", err != nil, true)
			f.want("timeout", time.Since(begun), granted*5/2)
			f.want("events", events, []string{"admitted", "dropped"})
		})
	}
}

func TestOnlyLeavesAreToldOfANewGossipKey(t *testing.T) {
	run(t, func(f *fixture) {
		a, m := f.connect(record("a", 2, asLeaf)), f.connect(record("m", 3))
		f.keyID.Store("key2")
		sleep(3 * heartbeat)
		f.want("keys for the leaf", a.take(wire.FrameKey), [][]byte{[]byte("key2")})
		f.want("keys for the watcher", len(m.take(wire.FrameKey)), 0)
	})
}
