package homeconn

import (
	"net"
	"runtime"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/control"
	"github.com/parley-mesh/parley/cluster/internal/parttest"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
)

type metadata = wirefmt.Metadata

// A fixture is a Set that only the test's goroutine uses, so tests call its methods without the roster's lock.
type fixture struct {
	*Set
	t      *testing.T
	node   *parttest.Node
	closed map[*Home]bool
}

// run runs test in a bubble, on a node named "self", which has the role in self.
func run(t *testing.T, self metadata, test func(f *fixture)) {
	synctest.Test(t, func(t *testing.T) {
		self.Name, self.Instance = "self", 200
		node := parttest.Start(t, parttest.Signed(self, 1))
		test(&fixture{NewSet(node.Env, true), t, node, make(map[*Home]bool)})
	})
}

// add adds a connection to a home, on which nothing is sent.
func (f *fixture) add(name string, roundTrip time.Duration) *Home {
	pipe, _ := net.Pipe()
	hc := &Home{Name: name}
	hc.Conn = control.New(pipe, func() { f.closed[hc] = true }, time.Second, roundTrip)
	f.AddLocked(hc)
	return hc
}

// addLate adds a connection with an unanswered heartbeat, and reduces the time allowed for its echo to zero.
func (f *fixture) addLate(name string) *Home {
	pipe, _ := net.Pipe()
	_ = pipe.Close()
	hc := &Home{Name: name, Conn: control.New(pipe, func() {}, time.Second, 0)}
	_ = hc.Run(control.Handler{Late: func() {}})
	hc.SetHeartbeatInterval(0)
	f.AddLocked(hc)
	return hc
}

func (f *fixture) want(what string, got, want any) {
	f.t.Helper()
	if got != want {
		f.t.Errorf("%s: got %v, want %v", what, got, want)
	}
}

func wantSlice[T comparable](t *testing.T, what string, got []T, want ...T) {
	t.Helper()
	if !slices.Equal(got, want) {
		t.Errorf("%s: got %v, want %v", what, got, want)
	}
}

// notifies reports whether change notifies f.Changed.
func (f *fixture) notifies(change func()) bool {
	changed := f.Changed.Next()
	change()
	return f.Changed.Next() != changed
}

func TestRoleSwitchAndDroppingEveryHomeAreAtomic(t *testing.T) {
	for _, isLeaf := range []bool{false, true} {
		run(t, metadata{Leaf: !isLeaf}, func(f *fixture) {
			homes := []*Home{f.add("a", 0), f.add("b", 0), f.add("c", 0)}
			var dropped []*Home
			f.Dropped.Subscribe(func(hc *Home) { dropped = append(dropped, hc) })
			f.Roster.Handovers.Subscribe(func(*roster.Record) { f.want("homes during a handover", len(f.Homes), 0) })

			f.Roster.Lock()
			seen := make(chan int)
			go func() { // a waiting reader gets the lock as soon as it is released
				f.Roster.RLock()
				count := len(f.Homes)
				f.Roster.RUnlock()
				seen <- count
			}()
			for range 100 {
				runtime.Gosched()
			}
			f.Roster.StoreLocked(parttest.Signed(metadata{Name: "self", Instance: 200, Leaf: isLeaf}, 2))
			f.Roster.SwitchRoleLocked()
			f.Roster.Unlock()

			f.want("homes that the next reader saw", <-seen, 0)
			wantSlice(f.t, "dropped", dropped, homes...)
			f.want("closed", len(f.closed), 3)
			f.want("a switch without homes notifies", f.notifies(f.Roster.SwitchRoleLocked), true)
		})
	}
}

func TestEachEventOfAHomeIsPublishedOnceAfterItsChange(t *testing.T) {
	run(t, metadata{Leaf: true}, func(f *fixture) {
		other := f.add("other", 0)
		var events []string
		f.Connected.Subscribe(func(hc *Home) {
			events = append(events, "connected")
			wantSlice(f.t, "homes", f.Homes, other, hc)
		})
		f.Listed.Subscribe(func(*Home) {
			events = append(events, "listed")
			f.want("has a list", f.HasListLocked(), true)
		})
		f.Dropped.Subscribe(func(*Home) {
			events = append(events, "dropped")
			wantSlice(f.t, "homes", f.Homes, other)
		})

		hc := f.add("a", 0)
		f.want("has a list at first", f.HasListLocked(), false)
		f.want("the list notifies", f.notifies(func() { f.MarkListedLocked(hc) }), true)
		f.want("the drop notifies", f.notifies(func() { f.DropLocked(hc) }), true)
		f.want("a second drop notifies", f.notifies(func() { f.DropLocked(hc) }), false)
		f.want("closed", f.closed[hc], true)
		wantSlice(f.t, "events", events, "connected", "listed", "dropped")
	})
}

func TestOnlyMessagesForThisInstanceAreDelivered(t *testing.T) {
	run(t, metadata{}, func(f *fixture) {
		var delivered []string
		f.Deliver = func(msg []byte) { delivered = append(delivered, string(msg)) }
		f.want("error", f.Frames.Handle(nil, wire.FrameMsg, wire.Addressed(f.Key, []byte("mine"))), nil)
		f.want("error", f.Frames.Handle(nil, wire.FrameMsg, wire.Addressed(roster.Key("self", 1), []byte("earlier instance"))), nil)
		f.want("error", f.Frames.Handle(nil, wire.FrameEntry, wire.Addressed(f.Key, []byte("other frame"))), nil)
		wantSlice(f.t, "delivered", delivered, "mine")
	})
}

func TestHangingUpClosesWithoutDropping(t *testing.T) {
	run(t, metadata{}, func(f *fixture) {
		a, b := f.add("a", 0), f.add("b", 0)
		f.HangUpLocked("b")
		wantSlice(f.t, "closed", []bool{f.closed[a], f.closed[b]}, false, true)
		f.HangUpLocked("")
		f.want("all closed", f.closed[a], true)
		wantSlice(f.t, "homes", f.Homes, a, b)
	})
}

func TestCheckSendsAHeartbeatBeforeThePowerSavingInterval(t *testing.T) {
	run(t, metadata{Leaf: true}, func(f *fixture) {
		out, in := net.Pipe()
		hc := &Home{Conn: control.New(out, func() { _ = out.Close() }, time.Second, 0)}
		defer hc.Close()
		hc.SetSchedule(control.Schedule{Ticker: await.NewAlignedTicker(), IdleInterval: PowerSaveInterval})
		f.AddLocked(hc)
		go hc.Run(control.Handler{Late: func() {}})
		var heartbeats atomic.Int32
		go func() {
			home := control.New(in, func() {}, time.Hour, 0)
			for {
				_, _, err := home.Read()
				if err != nil {
					return
				}
				heartbeats.Add(1)
				_ = home.Write(wire.FrameEcho, nil)
			}
		}()

		time.Sleep(5 * time.Second)
		f.want("heartbeats before the check", heartbeats.Load(), int32(1))
		f.CheckLocked()
		synctest.Wait()
		f.want("heartbeats after the check", heartbeats.Load(), int32(2))
	})
}

func TestOnlyALeafHasHomesOfItsOwn(t *testing.T) {
	for _, isLeaf := range []bool{false, true} {
		run(t, metadata{Leaf: isLeaf}, func(f *fixture) {
			f.want("homeless", f.IsHomelessLocked(), isLeaf)
			f.addLate("late")
			f.want("homeless with a late home", f.IsHomelessLocked(), false)
			f.want("online with a late home", f.IsOnlineLocked(), false)

			f.add("prompt", time.Second)
			f.want("online", f.IsOnlineLocked(), isLeaf)
			f.want("has its own homes", len(f.OwnLocked()) == 2, isLeaf)
			f.want("has a round trip", f.RoundTrip() == time.Second, isLeaf)
			wantSlice(f.t, "homes", []bool{f.IsHome("prompt"), f.IsHome("late"), f.IsHome("unknown")}, isLeaf, false, false)
		})
	}
}

func TestHomeKnowsWhichLeavesItVouchesForAndWhichSavePower(t *testing.T) {
	run(t, metadata{}, func(f *fixture) {
		f.Leaves["saving"] = &Guest{Heartbeat: 24 * time.Second}
		f.Leaves["vouched"] = &Guest{Heartbeat: 24*time.Second - 1, Vouched: true}
		for _, key := range []string{"saving", "vouched", "unknown"} {
			f.want("vouches for "+key, f.VouchesForLocked(key), key == "vouched")
			f.want(key+" saves power", f.SavesPower(&roster.Record{Key: key, Leaf: true}), key == "saving")
		}
		f.want("a member saves power", f.SavesPower(&roster.Record{Key: "saving"}), false)
	})
}

func TestRoutesPreferOwnLeavesAndThenResponsiveHomes(t *testing.T) {
	for _, isLeaf := range []bool{false, true} {
		run(t, metadata{Leaf: isLeaf}, func(f *fixture) {
			late, unrelated, prompt := f.addLate("late"), f.add("unrelated", 0), f.add("prompt", 0)
			late.Alive["a"], prompt.Alive["a"] = true, true
			if isLeaf {
				wantSlice(f.t, "routes of a leaf", f.RoutesLocked("a"), unrelated.Conn, prompt.Conn, late.Conn)
				return
			}
			f.Leaves["a"] = &Guest{Conn: new(control.Conn)}
			wantSlice(f.t, "routes of a member", f.RoutesLocked("a"), f.Leaves["a"].Conn, prompt.Conn, late.Conn)
			wantSlice(f.t, "routes to an unknown leaf", f.RoutesLocked("b"))
			wantSlice(f.t, "homes", f.Homes, late, unrelated, prompt)
		})
	}
}

func TestRedialWindowIsTheLongestOfAnyHome(t *testing.T) {
	run(t, metadata{Leaf: true}, func(f *fixture) {
		f.want("without a home", f.RedialWindow(), time.Duration(0))
		f.add("a", 0).RedialWindow = 2 * time.Second
		f.add("b", 0).RedialWindow = time.Second
		f.want("window", f.RedialWindow(), 2*time.Second)
	})
}

func TestOnlyALeafPrefersTheClocksOfItsHomesToItsOwn(t *testing.T) {
	for isLeaf, want := range map[bool]struct{ ahead, age time.Duration }{false: {0, 70 * time.Minute}, true: {time.Hour, 10 * time.Minute}} {
		run(t, metadata{Leaf: isLeaf}, func(f *fixture) {
			f.want("without a home", time.Until(f.Now("a")), time.Duration(0))
			f.add("a", 0).Now = func() time.Time { return time.Now().Add(time.Hour) }
			f.add("b", 0).Now = func() time.Time { return time.Now().Add(2 * time.Hour) }
			f.want("clock of a home", time.Until(f.Now("b")), 2*time.Hour)
			f.want("clock of another member", time.Until(f.Now("c")), want.ahead)
			f.want("age near a home's time", f.AgeOf(time.Now().Add(70*time.Minute)), want.age)
			f.want("age near this node's time", f.AgeOf(time.Now().Add(-time.Minute)), time.Minute)
		})
	}
}
