package lww

import (
	"bytes"
	"encoding/hex"
	"errors"
	"fmt"
	"maps"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/fuzzing"
	"github.com/parley-mesh/parley/internal/testwait"
)

// clock is the true time, which a test moves.
type clock struct{ now time.Time }

func newClock() *clock { return &clock{time.Unix(1_800_000_000, 0)} }

func (c *clock) pass(d time.Duration) { c.now = c.now.Add(d) }

// config returns the Config of a replica whose clock is off by skew.
func (c *clock) config(skew time.Duration) Config {
	return Config{
		MaxWritten: 1 << 24, MaxMerged: 1 << 26,
		Now:     func() time.Time { return c.now.Add(skew) },
		Changed: func(string) {},
		Ahead:   func(string, time.Duration) {},
	}
}

func must(change []byte, err error) []byte {
	if err != nil {
		panic(err)
	}
	return change
}

func merge(m *Map, changes ...[]byte) {
	for _, change := range changes {
		must(nil, m.Merge(change))
	}
}

func repair(to, from *Map) { merge(to, from.Diff(to.Summary())) }

// Changed tells of each write that a reader can see, at the writer and at a replica, and of no other.
func TestChangedTellsWhatReadersSee(t *testing.T) {
	var changes int
	config := newClock().config(0)
	config.Changed = func(string) { changes++ }
	writer, replica := New(config), New(config)
	for _, step := range []struct {
		name    string
		write   write
		changes int // of both maps
	}{
		{"an unknown key is deleted", write{deleted: true}, 0},
		{"it appears with an empty value", write{}, 2},
		{"the empty value is repeated", write{}, 0},
		{"the empty value is deleted", write{deleted: true}, 2},
		{"it appears with a value", write{value: "a"}, 2},
		{"the value is repeated", write{value: "a"}, 0},
		{"the value changes", write{value: "b"}, 2},
		{"the value becomes empty", write{}, 2},
	} {
		changes = 0
		merge(replica, must(writer.write("key", step.write)))
		if changes != step.changes {
			t.Errorf("%s: the two maps report %d changes, want %d", step.name, changes, step.changes)
		}
	}
}

// Replicas with wrong clocks write, and get each other's changes in any order, twice or never. One round of repairs
// then makes them equal to a replica that got every change once, in order.
func TestAnyOrderLossAndDoublingConverges(t *testing.T) {
	rnd := testwait.Rand(t.Name())
	skews := []time.Duration{0, 0, time.Microsecond, -time.Hour, 365 * 24 * time.Hour}
	for round := range 300 {
		c := newClock()
		replicas := make([]*Map, 2+rnd.IntN(4))
		for i := range replicas {
			replicas[i] = New(c.config(skews[rnd.IntN(len(skews))]))
		}
		anyReplica := func() *Map { return replicas[rnd.IntN(len(replicas))] }
		keys := 1 + rnd.IntN(60)
		var changes [][]byte
		for range rnd.IntN(300) {
			c.pass(time.Duration(rnd.IntN(3)) * time.Microsecond)
			m, key := anyReplica(), fmt.Sprint(rnd.IntN(keys))
			switch step := rnd.IntN(20); {
			case step < 6:
				value := fmt.Sprint(rnd.IntN(5))
				changes = append(changes, must(m.Set(key, value)))
				if got, _ := m.Get(key); got != value {
					t.Fatalf("round %d: read %q after writing %q", round, got, value)
				}
			case step < 9:
				changes = append(changes, must(m.Delete(key)))
				if _, ok := m.Get(key); ok {
					t.Fatalf("round %d: a key is there after its deletion", round)
				}
			case step == 9:
				repair(m, anyReplica())
			case len(changes) > 0:
				merge(m, changes[rnd.IntN(len(changes))])
			}
		}
		for _, m := range replicas {
			repair(replicas[0], m)
		}
		want := New(c.config(0))
		merge(want, changes...)
		for i, m := range replicas {
			repair(m, replicas[0])
			if !maps.Equal(m.Values(), want.Values()) || !bytes.Equal(m.Summary(), want.Summary()) {
				t.Fatalf("round %d: replica %d has %v, want %v", round, i, m.Values(), want.Values())
			}
			if size := len(m.Snapshot()); size != 0 && size != 1+m.size {
				t.Fatalf("round %d: a snapshot has %d bytes, and the map counts %d", round, size, m.size)
			}
		}
	}
}

func TestMergeIsCommutativeForAnyWrites(t *testing.T) {
	changes := rapid.Custom(func(t *rapid.T) []byte {
		w := write{stamp: rapid.Uint64Range(1, 3).Draw(t, "stamp"), deleted: rapid.Bool().Draw(t, "deleted")}
		if !w.deleted {
			w.value = rapid.StringMatching("[ab]?").Draw(t, "value")
		}
		return appendEntry([]byte{version}, rapid.StringMatching("[xy]?").Draw(t, "key"), w)
	})
	rapid.Check(t, func(t *rapid.T) {
		all := rapid.SliceOf(changes).Draw(t, "changes")
		a, b := New(newClock().config(0)), New(newClock().config(0))
		merge(a, all...)
		merge(b, rapid.Permutation(all).Draw(t, "order")...)
		if !maps.Equal(a.Values(), b.Values()) || !bytes.Equal(a.Summary(), b.Summary()) {
			t.Fatalf("%v differs from %v", a.Values(), b.Values())
		}
	})
}

func TestDeletedKeyStaysDeletedBesideAWrongClock(t *testing.T) {
	for _, skew := range []time.Duration{24 * time.Hour, -24 * time.Hour} {
		c := newClock()
		right, wrong := New(c.config(0)), New(c.config(skew))
		for _, pair := range [][2]*Map{{right, wrong}, {wrong, right}} {
			writer, deleter := pair[0], pair[1]
			key := fmt.Sprintf("%p", writer)
			merge(deleter, must(writer.Set(key, "seen")))
			c.pass(time.Minute)
			unseen := must(writer.Set(key, "behind a partition"))
			c.pass(time.Minute)
			deletion := must(deleter.Delete(key))
			merge(deleter, unseen)
			merge(writer, deletion)
			for _, m := range pair {
				if value, ok := m.Get(key); ok {
					t.Errorf("skew %v: the key is back, as %q", skew, value)
				}
			}
		}
	}
}

func TestWrongClockMovesOnlyItsKeysAndIsReportedOnce(t *testing.T) {
	c := newClock()
	var reported []time.Duration
	config := c.config(0)
	config.Ahead = func(_ string, by time.Duration) { reported = append(reported, by) }
	right, wrong, fresh := New(config), New(c.config(time.Hour)), New(c.config(0))
	merge(right, must(wrong.Set("a", "1")), must(wrong.Set("a", "2")))
	must(right.Set("b", "earlier"))
	c.pass(time.Second)
	merge(right, must(fresh.Set("b", "later")))
	if value, _ := right.Get("b"); value != "later" || len(reported) != 1 || reported[0] != time.Hour {
		t.Errorf("b is %q, and %v was reported", value, reported)
	}
}

func TestFullMap(t *testing.T) {
	c := newClock()
	config := c.config(0)
	config.MaxWritten, config.MaxMerged = 1000, 2000
	m := New(config)
	wantFull := func(err error, advice string) {
		t.Helper()
		if !errors.As(err, new(*codec.LimitError)) || !strings.Contains(err.Error(), advice) {
			t.Errorf("got %v, want a limit and %q", err, advice)
		}
	}
	must(m.Set("a", strings.Repeat("x", 980)))
	_, err := m.Set("b", "x")
	wantFull(err, "delete keys")

	other := New(c.config(0))
	merge(m, must(other.Set("b", strings.Repeat("x", 900)))) // as after a partition
	wantFull(m.Merge(must(other.Set("c", strings.Repeat("x", 900)))), "delete keys")
	must(m.Set("a", "shorter"))
	must(m.Delete("b"))

	err = nil
	for i := 0; i < 100 && err == nil; i++ {
		_, err = m.Delete(fmt.Sprint("once", i))
	}
	wantFull(err, "reuse keys")
	_, err = m.Set(strings.Repeat("k", MaxKey+1), "")
	wantFull(err, "key")
}

func TestRepairOfOneKeyIsSmall(t *testing.T) {
	c := newClock()
	a, b := New(c.config(0)), New(c.config(0))
	for i := range 50_000 {
		merge(b, must(a.Set(fmt.Sprint("key", i), "value")))
	}
	if diff := a.Diff(b.Summary()); diff != nil {
		t.Fatalf("equal maps differ by %d bytes", len(diff))
	}
	must(a.Set("key7", "lost"))
	if diff, whole := len(a.Diff(b.Summary())), len(a.Snapshot()); diff == 0 || diff > whole/500 {
		t.Errorf("the repair has %d of %d bytes", diff, whole)
	}
}

func TestFormat(t *testing.T) {
	m := New(newClock().config(0))
	for _, c := range []struct {
		got  []byte
		want string
	}{
		{must(m.Set("k", "v")), "01" + "0001" + "6b" + "0006651728988000" + "00000002" + "76"},
		{must(m.Delete("k")), "01" + "0001" + "6b" + "0006651728988001" + "00000000"},
		{m.Summary(), "416d0a6b3e81721f"},
	} {
		if got := hex.EncodeToString(c.got); got != c.want {
			t.Errorf("got %s, want %s", got, c.want)
		}
	}
	if m.bucketOf("k") != &m.buckets[742] {
		t.Error("the key is in another bucket")
	}
}

func FuzzMerge(f *testing.F) {
	seed := New(newClock().config(0))
	fuzzing.Add(f, must(seed.Set("key", "value")))
	fuzzing.Add(f, must(seed.Delete("other")))
	fuzzing.Add(f, seed.Summary())
	f.Fuzz(func(t *testing.T, b []byte) {
		var err error
		fuzzing.Allocs(t, len(b), func() { _, err = checkEntries(b) })
		m, replica := New(newClock().config(0)), New(newClock().config(0))
		if got := m.Merge(b); got != err || err != nil && m.Summary() != nil {
			t.Fatalf("the check says %v, and the merge %v", err, got)
		}
		merge(replica, m.Snapshot())
		if !bytes.Equal(replica.Summary(), m.Summary()) {
			t.Fatal("a snapshot does not give the same map")
		}
		merge(replica, seed.Diff(b)) // as a summary
	})
}

func BenchmarkMap(b *testing.B) {
	config := newClock().config(0)
	config.Now = time.Now
	for _, keys := range []int{10_000, 100_000} {
		m := New(config)
		for i := range keys {
			must(m.Set(fmt.Sprint("key", i), strings.Repeat("v", 100)))
		}
		b.Run(fmt.Sprint("Set/", keys), func(b *testing.B) {
			for b.Loop() {
				must(m.Set("key1", "value"))
			}
		})
		b.Run(fmt.Sprint("Join/", keys), func(b *testing.B) {
			for b.Loop() {
				repair(New(config), m)
			}
		})
	}
}
