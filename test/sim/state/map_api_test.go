//go:build integration

package state

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley"
)

func (w *world) openFlags(n *parley.Node, options parley.MapOptions) node {
	w.t.Helper()
	flags, err := parley.ShareMapWith[string](n, "flags", options)
	must(w.t, err)
	return node{n, flags}
}

// hasExactly returns a condition: all nodes have exactly the keys and values in want, written as "a:1 b:2".
func hasExactly(want string, nodes ...node) func() bool {
	return func() bool {
		return !slices.ContainsFunc(nodes, func(n node) bool { return fmt.Sprint(n.all()) != "map["+want+"]" })
	}
}

// follow watches a map. The returned function checks the changes since its last call, written as "a=1 ready -a".
func (w *world) follow(m *parley.Map[string], prefix string) (watched func(want string)) {
	changes := make(chan string, 100)
	go func() {
		for change := range m.WatchPrefix(w.t.Context(), prefix) {
			switch {
			case change.Ready:
				changes <- "ready"
			case change.Deleted:
				changes <- "-" + change.Key
			default:
				changes <- change.Key + "=" + change.Value
			}
		}
	}()
	synctest.Wait()
	return func(want string) {
		w.t.Helper()
		synctest.Wait()
		var got []string
		for len(changes) > 0 {
			got = append(got, <-changes)
		}
		if strings.Join(got, " ") != want {
			w.t.Errorf("the watch yielded %q, want %q", got, want)
		}
	}
}

func TestDefaultLosesToEveryValueAndDeletion(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		a := w.start("a")
		must(t, a.flags.Set("set", "off"))
		must(t, a.flags.SetDefault("deleted", "on"))
		must(t, a.flags.Delete("deleted"))
		time.Sleep(time.Minute)

		config := w.Config(parley.Config{Name: "b"})
		w.Cut("b")
		alone, err := parley.Start(config)
		must(t, err)
		b := w.openFlags(alone, parley.MapOptions{})
		must(t, b.Join(t.Context()))
		c := w.start("c")
		must(t, c.flags.Synced(t.Context()))
		for _, n := range []node{b, c} {
			for _, key := range []string{"set", "deleted", "new"} {
				must(t, n.flags.SetDefault(key, "on"))
			}
		}
		if b.flags.CaughtUp() || !c.flags.CaughtUp() {
			t.Errorf("CaughtUp() = %v without seeds and %v with them, want false and true", b.flags.CaughtUp(), c.flags.CaughtUp())
		}
		w.Heal()
		w.within(time.Minute, "only the new key has its default", hasExactly("new:on set:off", a, b, c))
	})
}

func TestValueOfAnotherTypeIsNoDeletion(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		a := w.start("a")
		numbers, err := parley.ShareMap[int](w.bare("b"), "flags")
		must(t, err)
		must(t, a.flags.Set("limit", "10/s"))
		watched := w.follow(a.flags, "")
		time.Sleep(5 * time.Second)
		must(t, numbers.Set("limit", 10))
		w.within(time.Second, "the watch logs it", w.hasLogged("value of the wrong type"))
		watched("limit=10/s ready")
		w.follow(a.flags, "")("ready")

		err = a.flags.Update("limit", func(string, bool) (string, error) { return "overwritten", nil })
		if err == nil || !strings.Contains(err.Error(), `"limit" has a value of another type`) {
			t.Errorf("Update returned %v, want an error about the value's type", err)
		}
		must(t, numbers.Delete("limit"))
		time.Sleep(time.Second)
		watched("-limit")
	})
}

func TestUpdateHasNoRaceWithLocalWriters(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		a := w.start("a")
		slowly := func() {
			must(t, a.flags.Update("k", func(old string, _ bool) (string, error) {
				time.Sleep(time.Second)
				return old + "x", a.flags.Delete("another key")
			}))
		}
		var writers sync.WaitGroup
		for range 5 {
			writers.Go(slowly)
		}
		writers.Wait()
		w.within(0, "no update is lost", hasExactly("k:xxxxx", a))

		writers.Go(slowly)
		synctest.Wait()
		must(t, a.flags.Set("k", "set"))
		writers.Wait()
		refusal := errors.New("no")
		if err := a.flags.Update("k", func(string, bool) (string, error) { return "", refusal }); err != refusal {
			t.Errorf("got %v, want the function's error", err)
		}
		w.within(0, "Set waited for Update", hasExactly("k:set", a))
	})
}

func TestPrefixIteratesOverSnapshot(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		m := w.start("a").flags
		for _, key := range []string{"b/2", "b0", "b/1", "b", "a"} {
			must(t, m.Set(key, "1"))
		}
		var keys []string
		for key := range m.Prefix("b/") {
			keys = append(keys, key)
			must(t, m.Delete("b/2"))
		}
		if fmt.Sprint(keys) != "[b/1 b/2]" || m.Len() != 4 || len(maps.Collect(m.Prefix("c"))) != 0 {
			t.Errorf("got %v with %d keys left, want [b/1 b/2] with 4", keys, m.Len())
		}
	})
}

func TestInvalidMapOptionsAreRejected(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		n := w.bare("a")
		for _, options := range []parley.MapOptions{{Owned: true, MaxAge: time.Hour}, {MaxAge: -time.Hour}, {MaxAge: 3600}} {
			if _, err := parley.ShareMapWith[string](n, "flags", options); err == nil {
				t.Errorf("%+v was accepted, want an error", options)
			}
		}
		for _, options := range []parley.MapOptions{ownedKeys, {MaxAge: time.Hour}} {
			m := w.openFlags(n, options).flags
			if m.SetDefault("k", "v") == nil {
				t.Errorf("SetDefault succeeded with %+v, want an error", options)
			}
			must(t, m.Close())
		}
	})
}
