//go:build integration

package state

import (
	"errors"
	"fmt"
	"maps"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/codec"
)

// words is a grow-only set. It does not implement Differ.
type words struct {
	mu       sync.Mutex
	all      map[string]bool
	unsorted bool
}

func (s *words) Snapshot() []byte {
	s.mu.Lock()
	defer s.mu.Unlock()
	all := slices.Collect(maps.Keys(s.all))
	if !s.unsorted {
		slices.Sort(all)
	}
	return []byte(strings.Join(all, " "))
}

var errShouting = errors.New("no capitals")

func (s *words) Merge(b []byte) error {
	if strings.ToLower(string(b)) != string(b) {
		return errShouting
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for word := range strings.FieldsSeq(string(b)) {
		s.all[word] = true
	}
	return nil
}

func (s *words) is(want string) func() bool {
	return func() bool { return string(s.Snapshot()) == want }
}

func (w *world) shareWords(n *parley.Node, s *words, first string) *parley.Shared {
	s.all = make(map[string]bool)
	must(w.t, s.Merge([]byte(first)))
	shared, err := n.Share("words", s)
	must(w.t, err)
	return shared
}

func TestCustomStateConverges(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		var a, b words
		sharedA := w.shareWords(w.bare("a"), &a, "from disk")
		sharedB := w.shareWords(w.bare("b"), &b, "mine")
		must(t, sharedB.Synced(t.Context()))
		if !b.is("disk from mine")() {
			t.Errorf("after Synced: got %s, want the words of both nodes", b.Snapshot())
		}
		w.within(5*time.Second, "a has what b began with", a.is("disk from mine"))

		time.Sleep(time.Second) // let gossip tell a that b shares the state
		must(t, sharedA.Send([]byte("sent")))
		w.within(100*time.Millisecond, "b has the change", b.is("disk from mine sent"))
		if err := sharedA.Send([]byte("LOUD")); !errors.Is(err, errShouting) {
			t.Errorf("Send of a rejected change returned %v, want errShouting", err)
		}
		must(t, a.Merge([]byte("unsent")))
		w.within(5*time.Second, "b has a change that was never sent", b.is("disk from mine sent unsent"))
	})
}

func TestUnsortedSnapshotsAreReportedAndSlowedDown(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		var many []string
		for i := range 100 {
			many = append(many, fmt.Sprint(i))
		}
		a := w.bare("a")
		w.shareWords(a, &words{unsorted: true}, strings.Join(many, " "))
		w.shareWords(w.bare("b"), &words{unsorted: true}, "")
		time.Sleep(5 * time.Minute)
		if count := a.Cluster.Stats().Shared.Repairs; count > 40 || !w.hasLogged("make Snapshot deterministic by sorting its output")() {
			t.Errorf("got %d repairs in five minutes, want at most 40 and advice to sort", count)
		}
	})
}

func TestStatesOfDifferentKindsUnderOneName(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		a := w.start("a")
		must(t, a.flags.Set("KEY", "v"))
		shared, err := w.bare("b").Share("flags", &words{all: map[string]bool{"word": true}})
		must(t, err)
		if err := shared.Synced(w.timeout(time.Minute)); err == nil || !strings.Contains(err.Error(), "ask a: no capitals") {
			t.Errorf("Synced returned %v, want the peer's Merge error", err)
		}
		if count := a.stats().Repairs; count > 15 || !w.hasLogged("cannot merge a peer's copy")() || len(a.all()) != 1 {
			t.Errorf("got %d repairs and map %v, want at most 15, a warning and an unchanged map", count, a.all())
		}

		numbers, err := parley.ShareMap[int](w.bare("c"), "flags")
		must(t, err)
		w.within(time.Minute, "a value of another type is logged", func() bool {
			_, ok := numbers.Get("KEY")
			return !ok && w.hasLogged("value of the wrong type")()
		})
	})
}

func TestLimitOfAState(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		wantLimit := func(err error) {
			t.Helper()
			if limit, ok := errors.AsType[*codec.LimitError](err); !ok || limit.Limit != 16<<20 {
				t.Errorf("got %v, want the limit of 16 MiB", err)
			}
		}
		a := w.start("a")
		value := strings.Repeat("x", 1<<20-100)
		for i := range 16 {
			must(t, a.flags.Set(fmt.Sprint(i), value))
		}
		wantLimit(a.flags.Set("more", value))
		b := w.start("b")
		must(t, b.flags.Synced(t.Context()))
		wantLimit(b.flags.Set("more", value))
		must(t, b.flags.Delete("0"))
		must(t, b.flags.Set("more", value))

		_, err := a.Share("words", &words{all: map[string]bool{strings.Repeat("x", cluster.MaxState+1): true}})
		wantLimit(err)
		shared := w.shareWords(a.Node, new(words), strings.Repeat("x", 15<<20))
		must(t, shared.Send([]byte(value)))
		wantLimit(shared.Send([]byte("y" + value)))
	})
}

func TestWatch(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		nodes := w.startAll(2)
		must(t, nodes[0].flags.Set("b", "1"))
		must(t, nodes[0].flags.Set("a", "1"))
		time.Sleep(time.Second)
		changes := make(chan string)
		go func() {
			defer close(changes)
			for c := range nodes[1].flags.Watch(t.Context()) {
				changes <- fmt.Sprint(c)
			}
		}()
		want := func(all ...string) {
			t.Helper()
			for _, want := range all {
				if got := <-changes; got != want {
					t.Fatalf("got %q, want %q", got, want)
				}
			}
		}
		want("{a 1 false false}", "{b 1 false false}")
		must(t, nodes[0].flags.Set("a", "1"))
		must(t, nodes[0].flags.Delete("never"))
		must(t, nodes[0].flags.Delete("b"))
		time.Sleep(time.Second) // let the watcher block on the deletion
		for i := range 100 {
			must(t, nodes[1].flags.Set("a", fmt.Sprint(i)))
		}
		want("{b  true false}", "{a 99 false false}")
		must(t, nodes[1].flags.Close())
		want("")
	})
}

func TestMapNamesAndClosing(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		nodes := w.startAll(2)
		n := nodes[1]
		if m, _ := nodes[0].Cluster.Member("n1"); len(m.Tags) > 0 {
			t.Errorf("sharing a map added the tags %v", m.Tags)
		}
		for _, name := range []string{"", "$revoked", "two words"} {
			if _, err := parley.ShareMap[int](n.Node, name); !errors.As(err, new(*codec.NameError)) {
				t.Errorf("%q: got %v, want a NameError", name, err)
			}
		}
		if _, err := parley.ShareMap[int](n.Node, "flags"); !errors.Is(err, cluster.ErrShared) {
			t.Errorf("sharing a name twice returned %v, want ErrShared", err)
		}

		must(t, n.flags.Set("k", "v"))
		must(t, n.flags.Close())
		must(t, n.flags.Close())
		if err := n.flags.Set("k", "w"); !errors.Is(err, cluster.ErrClosed) || n.all()["k"] != "v" {
			t.Errorf("after Close: got %v and map %v, want ErrClosed and the old value", err, n.all())
		}
		time.Sleep(time.Second)
		again, err := parley.ShareMap[string](n.Node, "flags")
		must(t, err)
		must(t, again.Synced(t.Context()))
		if value, _ := again.Get("k"); value != "v" {
			t.Errorf("after sharing again: got %q, want v", value)
		}

		w.Stop("n1")
		_, err = parley.ShareMap[int](n.Node, "other")
		for _, err := range []error{err, again.Delete("k"), again.Synced(t.Context())} {
			if !errors.Is(err, net.ErrClosed) {
				t.Errorf("after the node stopped: got %v, want net.ErrClosed", err)
			}
		}
	})
}
