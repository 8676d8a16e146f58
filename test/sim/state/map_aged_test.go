//go:build integration

package state

import (
	"fmt"
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/parleytest"
)

var (
	aMinute = parley.MapOptions{MaxAge: time.Minute}
	anHour  = parley.MapOptions{MaxAge: time.Hour}
)

func TestKeysExpireAtTheirWritersMaximumAge(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		a, b := w.openFlags(w.bare("a"), aMinute), w.openFlags(w.bare("b"), aMinute)
		longer := w.openFlags(w.bare("longer"), parley.MapOptions{MaxAge: 2 * time.Minute})
		must(t, longer.flags.Synced(t.Context()))
		watched := w.follow(b.flags, "")
		must(t, a.flags.Set("once", "1"))
		must(t, a.flags.Set("renewed", "1"))
		time.Sleep(59 * time.Second)
		must(t, longer.flags.Set("renewed", "1"))
		watched("ready once=1 renewed=1")
		time.Sleep(time.Second + 50*time.Millisecond)
		watched("-once")
		w.within(0, "the key has expired on all nodes", hasExactly("renewed:1", a, b, longer))
		time.Sleep(time.Minute)
		w.within(0, "the key with the longer MaxAge remains", hasExactly("renewed:1", a, b, longer))
		time.Sleep(time.Minute)
		watched("-renewed")
		w.within(0, "all keys have expired", hasExactly("", a, b, longer))
	})
}

func TestRaisedAgeBringsNoDeletedKeyBack(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		a, b := w.openFlags(w.bareWithDisk("a"), aMinute), w.openFlags(w.bareWithDisk("b"), aMinute)
		must(t, a.flags.Set("session", "ada"))
		w.within(5*time.Second, "both have the key", hasExactly("session:ada", b))
		w.Stop("b")
		must(t, a.flags.Delete("session"))
		time.Sleep(2 * time.Minute)
		b = w.openFlags(w.bareWithDisk("b"), anHour)
		must(t, b.flags.Synced(t.Context()))
		w.within(0, "the key stays deleted", hasExactly("", a, b))
	})
}

func TestRaisedAgeBringsNoExpiredKeyBack(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		a := w.openFlags(w.bare("a"), aMinute)
		must(t, a.flags.Set("session", "ada"))
		time.Sleep(61 * time.Second)
		b := w.openFlags(w.bare("b"), anHour)
		must(t, b.flags.Synced(t.Context()))
		w.within(0, "the key stays expired", hasExactly("", a, b))
	})
}

// In total, the sessions exceed a map's limit of 16 MiB.
func TestSessionsNeitherFillAMapNorCauseRepairs(t *testing.T) {
	for name, options := range map[string]parley.MapOptions{"aged": aMinute, "owned": ownedKeys} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(t *testing.T, w *world) {
				w.SetLinks(parleytest.Link{RoundTrip: 120 * time.Millisecond})
				nodes := []node{w.openFlags(w.bare("a"), options), w.openFlags(w.bare("b"), options)}
				time.Sleep(10 * time.Second)
				for i := range 17_000 {
					m, key := nodes[i%2].flags, fmt.Sprintf("%01000d", i)
					must(t, m.Set(key, "open"))
					must(t, m.Delete(key))
					if i%20 == 0 {
						time.Sleep(200 * time.Millisecond)
					}
				}
				count, bytes := repairs(nodes)
				time.Sleep(2 * time.Minute)
				if bytes > 1<<20 || !hasExactly("", nodes...)() { // an audit may fetch changes that are in flight
					t.Errorf("got %d repairs of %d bytes and %d remaining keys, want at most 1 MiB and no keys", count, bytes, nodes[0].flags.Len())
				}
			})
		})
	}
}
