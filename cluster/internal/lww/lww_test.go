package lww

import (
	"bytes"
	"encoding/hex"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/parley-mesh/parley/cluster/internal/mapfile"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/testutil/fuzzing"
	"github.com/parley-mesh/parley/internal/testutil/property"
)

// A clock holds the true time, which the test advances.
type clock struct {
	now      time.Time
	warnings []string // of all replicas
}

func newClock() *clock { return &clock{now: time.Unix(1_800_000_000, 0)} }

func (c *clock) advance(d time.Duration) { c.now = c.now.Add(d) }

// config returns the Config of a replica whose clock is off by skew.
func (c *clock) config(skew time.Duration) Config {
	return Config{
		MaxWritten: 1 << 24, MaxMerged: 1 << 26,
		Now:    func() time.Time { return c.now.Add(skew) },
		Uptime: func() time.Duration { return c.now.Sub(newClock().now) },
		Warn:   func(msg string, args ...any) { c.warnings = append(c.warnings, fmt.Sprint(msg, args)) },
	}
}

func must(change []byte, err error) []byte {
	if err != nil {
		panic(err)
	}
	return change
}

func merge(m Replica, changes ...[]byte) {
	for _, change := range changes {
		must(nil, m.Merge(change))
	}
}

func set(m Replica, key, value string) ([]byte, error) { return m.Set(key, []byte(value)) }

func values(m Replica) map[string]string {
	all := make(map[string]string)
	for key, value := range m.Prefix("") {
		all[key] = string(value)
	}
	return all
}

// wantValues checks the contents of m against a string such as "a:1 b:2".
func wantValues(t *testing.T, m Replica, want string) {
	t.Helper()
	if got := fmt.Sprint(values(m)); got != "map["+want+"]" {
		t.Fatalf("got %.200s, want map[%s]", got, want)
	}
}

func repair(to, from Replica) { merge(to, from.Diff(to.Summary())) }

func TestMergeIsCommutativeForAnyWrites(t *testing.T) {
	changes := rapid.Custom(func(t *rapid.T) []byte {
		w := entry{Stamp: rapid.Uint64Range(1, 3).Draw(t, "stamp"), Deleted: rapid.Bool().Draw(t, "deleted")}
		if !w.Deleted {
			w.Value = []byte(rapid.StringMatching("[ab]?").Draw(t, "value"))
		}
		w.Key = []byte(rapid.StringMatching("[xy]?").Draw(t, "key"))
		return changeOf(formatPlain, w)
	})
	property.Check(t, 100, func(t *rapid.T) {
		all := rapid.SliceOf(changes).Draw(t, "changes")
		a, b := NewPlain(newClock().config(0)), NewPlain(newClock().config(0))
		merge(a, all...)
		merge(b, rapid.Permutation(all).Draw(t, "order")...)
		if !maps.Equal(values(a), values(b)) || !bytes.Equal(a.Summary(), b.Summary()) {
			t.Fatalf("%v differs from %v", values(a), values(b))
		}
	})
}

func TestDeletedKeyStaysDeletedDespiteClockSkew(t *testing.T) {
	for _, skew := range []time.Duration{24 * time.Hour, -24 * time.Hour} {
		c := newClock()
		right, wrong := NewPlain(c.config(0)), NewPlain(c.config(skew))
		for _, pair := range [][2]Replica{{right, wrong}, {wrong, right}} {
			writer, deleter := pair[0], pair[1]
			key := fmt.Sprintf("%p", writer)
			merge(deleter, must(set(writer, key, "seen")))
			c.advance(time.Minute)
			unseen := must(set(writer, key, "behind a partition"))
			c.advance(time.Minute)
			deletion := must(deleter.Delete(key))
			merge(deleter, unseen)
			merge(writer, deletion)
			for _, m := range pair {
				if value, ok := m.Get(key); ok {
					t.Errorf("skew %v: the deleted key reappeared with value %q", skew, value)
				}
			}
		}
	}
}

func TestSkewedClockAffectsOnlyItsKeysAndIsReportedOnce(t *testing.T) {
	c := newClock()
	right, wrong, fresh := NewPlain(c.config(0)), NewPlain(c.config(time.Hour)), NewPlain(c.config(0))
	merge(right, must(set(wrong, "a", "1")), must(set(wrong, "a", "2")))
	must(set(right, "b", "earlier"))
	c.advance(time.Second)
	merge(right, must(set(fresh, "b", "later")))
	if value, _ := right.Get("b"); string(value) != "later" || len(c.warnings) != 1 || !strings.Contains(c.warnings[0], "1h0m0s") {
		t.Errorf("got b = %q and warnings %v, want later and one warning about 1h0m0s", value, c.warnings)
	}
}

func TestFullMap(t *testing.T) {
	c := newClock()
	config := c.config(0)
	config.MaxWritten, config.MaxMerged = 1000, 2000
	m := NewPlain(config)
	wantFull := func(err error, advice string) {
		t.Helper()
		if !errors.As(err, new(*codec.LimitError)) || !strings.Contains(err.Error(), advice) {
			t.Errorf("got %v, want a LimitError containing %q", err, advice)
		}
	}
	must(set(m, "a", strings.Repeat("x", 980)))
	_, err := set(m, "b", "x")
	wantFull(err, "delete keys")

	other := NewPlain(c.config(0))
	merge(m, must(set(other, "b", strings.Repeat("x", 900)))) // as after a partition
	wantFull(m.Merge(must(set(other, "c", strings.Repeat("x", 900)))), "delete keys")
	must(set(m, "a", "shorter"))
	must(m.Delete("b"))

	err = nil
	for i := 0; i < 100 && err == nil; i++ {
		_, err = m.Delete(fmt.Sprint("once", i))
	}
	wantFull(err, "reuse keys or switch to a map with a maximum age or owned keys")
	_, err = set(m, strings.Repeat("k", MaxKey+1), "")
	wantFull(err, "key")
}

// kinds holds a constructor for each kind of replica.
var kinds = map[string]func(Config, uint64) Replica{
	"plain": func(c Config, _ uint64) Replica { return NewPlain(c) },
	"aged":  func(c Config, _ uint64) Replica { return NewAged(c, time.Hour) },
	"owned": func(c Config, instance uint64) Replica {
		return NewOwned(c, owner(instance), func(uint64) (string, bool) { return "peer", true })
	},
}

func owner(instance uint64) Owner { return Owner{instance, 1} }

// forEachKind runs test with two replicas of each kind.
func forEachKind(t *testing.T, test func(t *testing.T, a, b Replica)) {
	for name, open := range kinds {
		config := newClock().config(0)
		t.Run(name, func(t *testing.T) { test(t, open(config, 1), open(config, 2)) })
	}
}

func TestKindsDoNotMerge(t *testing.T) {
	forEachKind(t, func(t *testing.T, a, b Replica) {
		change := must(set(a, "k", "v"))
		for _, open := range kinds {
			other := open(newClock().config(0), 3)
			if fmt.Sprintf("%T", other) == fmt.Sprintf("%T", a) {
				continue
			}
			if other.Merge(change) != errFormat || other.Merge(a.Snapshot()) != errFormat || other.Summary() != nil || other.Snapshot() != nil {
				t.Errorf("%T accepted data of another kind", other)
			}
		}
	})
}

func TestWritesDoNotModifyReturnedValues(t *testing.T) {
	forEachKind(t, func(t *testing.T, a, _ Replica) {
		watcher := a.Watch("")
		defer watcher.Close()
		watcher.next() // consumes the Ready event
		must(set(a, "k", "1"))
		value, _ := a.Get("k")
		event, _ := watcher.next()
		must(set(a, "k", "2"))
		if string(value) != "1" || string(event.Value) != "1" {
			t.Errorf("Get returned %q and the watcher %q, want 1 from both", value, event.Value)
		}
	})
}

func TestIdentify(t *testing.T) {
	forEachKind(t, func(t *testing.T, a, b Replica) {
		key, first, ok := b.Identify(must(set(a, "k", "v")))
		same, second, _ := b.Identify(must(a.Delete("k")))
		other, _, _ := b.Identify(must(set(a, "other", "v")))
		if _, _, whole := b.Identify(a.Snapshot()); !ok || whole || key != same || key == other || second <= first {
			t.Errorf("got keys %v, %v, %v, versions %v, %v, ok %v, snapshot ok %v; want the first two keys equal, growing versions, true, false", key, same, other, first, second, ok, whole)
		}
	})
}

func TestDefaultLosesToAClockIn1970(t *testing.T) {
	c := &clock{now: time.Unix(0, 0)}
	a, b := NewPlain(c.config(0)), NewPlain(c.config(0))
	must(a.SetDefault("k", []byte("z")))
	merge(a, must(set(b, "k", "a")))
	if change := must(a.SetDefault("k", []byte("zz"))); change != nil {
		t.Error("SetDefault returned a change although the key has a value")
	}
	wantValues(t, a, "k:a")
}

func TestRepairOfOneKeyIsSmall(t *testing.T) {
	forEachKind(t, func(t *testing.T, a, b Replica) {
		for i := range 10_000 {
			merge(b, must(set(a, fmt.Sprint("key", i), "value")))
		}
		if diff := a.Diff(b.Summary()); len(diff) > 1+8 {
			t.Fatalf("equal maps have a diff of %d bytes, want at most 9", len(diff))
		}
		must(set(a, "key7", "lost"))
		if diff, whole := len(a.Diff(b.Summary())), len(a.Snapshot()); diff == 0 || diff > whole/300 {
			t.Errorf("the repair has %d of %d bytes, want some and at most 1/300", diff, whole)
		}
	})
}

func TestFormat(t *testing.T) {
	m := NewPlain(newClock().config(0))
	aged, owned := kinds["aged"](newClock().config(0), 0), kinds["owned"](newClock().config(0), 7)
	const entry, hash = "0001" + "6b" + "0006651728988000" + "00000002" + "76", "8f94b91f625a2b82"
	const agedEntry, agedHash = "8001" + "80c8ceb40d" + "6b" + "00066517ff2c2400" + "00000002" + "76", "1a08d0944b7dd4f6"
	const claim = "0000000000000007" + "0000000000000001" + "0006651728988000" + hash
	for _, c := range []struct {
		got  []byte
		want string
	}{
		{must(set(m, "k", "v")), "01" + "0001" + "6b" + "0006651728988000" + "00000002" + "76"},
		{must(m.Delete("k")), "01" + "0001" + "6b" + "0006651728988001" + "00000000"},
		{m.Summary(), "416d0a6b3e81721f"},
		{must(set(aged, "k", "v")), "02" + agedEntry},
		{aged.Snapshot(), "03" + "0006651728988000" + agedEntry},
		{aged.Summary(), "0006651720000000" + "00066517f8000000" + "0008" + agedHash},
		{must(set(owned, "k", "v")), "05" + "0000000000000007" + "0006651728988000" + hash + "01" + "02" + "6b" + "76"},
		{owned.Snapshot(), "04" + "01ff" + claim + "01" + "00000010" + entry},
		{owned.Summary(), "0b49391e235f28e9"},
	} {
		if got := hex.EncodeToString(c.got); got != c.want {
			t.Errorf("got %s, want %s", got, c.want)
		}
	}
	if bucketOf([]byte("k")) != 742 {
		t.Error("the bucket of key k is not 742")
	}
}

// FuzzMerge uses the input as a change, a summary and a file chunk for each kind of replica.
func FuzzMerge(f *testing.F) {
	names := slices.Sorted(maps.Keys(kinds))
	for _, name := range names {
		seed := kinds[name](newClock().config(0), 1)
		fuzzing.Add(f, must(set(seed, "key", "value")))
		fuzzing.Add(f, seed.Snapshot())
		fuzzing.Add(f, must(seed.Delete("key")))
		fuzzing.Add(f, seed.Summary())
		if source, ok := seed.(mapfile.Source); ok {
			fuzzing.Add(f, slices.Collect(source.Chunks(0))[0])
		}
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		fuzzing.Allocs(t, len(b), func() {
			_, _, _ = parseAged(b)
			parseGenerations(b)
			if len(b) > 0 {
				_, _ = parseOwned(b)
			}
		})
		for _, name := range names {
			m, replica := kinds[name](newClock().config(0), 1<<60+77), kinds[name](newClock().config(0), 1<<61+99)
			m.Identify(b)
			if err := m.Merge(b); (err == errMalformed || err == errFormat) && m.Summary() != nil {
				t.Fatalf("%s: the map changed although Merge returned %v", name, err)
			}
			must(set(m, "a key of its own", "v"))
			merge(replica, m.Diff(b), m.Snapshot())
			if !bytes.Equal(replica.Summary(), m.Summary()) && name != "owned" { // an owned map may have merged false claims
				t.Fatalf("%s: a snapshot does not give the same map", name)
			}
			if source, ok := m.(mapfile.Source); ok && source.Check(b) == nil {
				source.Restore(b)
			}
			if m.Len() != len(values(m)) {
				t.Fatalf("%s: Len is %d for %v", name, m.Len(), values(m))
			}
		}
	})
}

func BenchmarkMap(b *testing.B) {
	config := newClock().config(0)
	config.Now = time.Now
	for _, keys := range []int{10_000, 100_000} {
		m := NewPlain(config)
		for i := range keys {
			must(set(m, fmt.Sprint("key", i), strings.Repeat("v", 100)))
		}
		b.Run(fmt.Sprint("Set/", keys), func(b *testing.B) {
			for b.Loop() {
				must(set(m, "key1", "value"))
			}
		})
		b.Run(fmt.Sprint("Join/", keys), func(b *testing.B) {
			for b.Loop() {
				repair(NewPlain(config), m)
			}
		})
	}
}

func TestSlicesAreASnapshot(t *testing.T) {
	c := newClock()
	for kind, open := range map[string]func(instance uint64) Replica{
		"plain": func(uint64) Replica { return NewPlain(c.config(0)) },
		"aged":  func(uint64) Replica { return NewAged(c.config(0), time.Hour) },
		"owned": func(instance uint64) Replica {
			return NewOwned(c.config(0), owner(instance), func(uint64) (string, bool) { return "peer", true })
		},
	} {
		source, asker := open(1), open(2)
		for i := range 1000 {
			merge(asker, must(set(source, fmt.Sprint("deleted", i), "old")))
			must(set(source, fmt.Sprint("kept", i), strings.Repeat("x", i%150)))
			must(source.Delete(fmt.Sprint("deleted", i)))
		}
		want, summary := values(source), source.Summary()
		total, next := source.Slices(asker.Summary(), 100)
		if whole := source.Diff(asker.Summary()); total != len(whole) {
			t.Errorf("%s: got total %d, want the diff's %d bytes", kind, total, len(whole))
		}
		for key := range want {
			must(set(source, key, "later"))
		}
		for slice := next(); slice != nil; slice = next() {
			if len(slice) > total/8 {
				t.Errorf("%s: a slice has %d of %d bytes, want at most an eighth", kind, len(slice), total)
			}
			merge(asker, slice)
		}
		if !maps.Equal(values(asker), want) || !bytes.Equal(asker.Summary(), summary) {
			t.Errorf("%s: the copies differ, with %d and %d keys", kind, asker.Len(), len(want))
		}
	}
}
