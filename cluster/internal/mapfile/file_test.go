package mapfile

import (
	"bytes"
	"context"
	"fmt"
	"iter"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/lww"
	"github.com/parley-mesh/parley/internal/testutil/fuzzing"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// A stored is a map with its file.
type stored struct {
	*lww.Plain
	t        *testing.T
	file     *File
	warnings chan string
	slowness time.Duration // simulated disk delay per chunk
}

func load(t *testing.T, path string) *stored {
	t.Helper()
	s := &stored{Plain: lww.NewPlain(lww.Config{MaxWritten: 1 << 24, Now: time.Now}), t: t, warnings: make(chan string, 100)}
	var err error
	s.file, err = Load(path, s, func(msg string, _ ...any) { s.warnings <- msg })
	must(t, err)
	return s
}

func newPath(t *testing.T) string { return Path(t.TempDir(), "m", "plain") }

func (s *stored) Chunks(round uint64) iter.Seq[[]byte] {
	return func(yield func([]byte) bool) {
		for chunk := range s.Plain.Chunks(round) {
			time.Sleep(s.slowness)
			if !yield(chunk) {
				return
			}
		}
	}
}

func (s *stored) set(key any, size int) {
	_, err := s.Set(fmt.Sprint(key), bytes.Repeat([]byte("x"), size))
	must(s.t, err)
}

// save saves the map and returns the contents of the file.
func (s *stored) save() []byte {
	s.t.Helper()
	must(s.t, s.file.Save())
	b, err := os.ReadFile(s.file.path)
	must(s.t, err)
	return b
}

func (s *stored) run() (stop func()) {
	ctx, cancel := context.WithCancel(s.t.Context())
	var running sync.WaitGroup
	running.Go(func() { s.file.Run(ctx) })
	return func() {
		cancel()
		running.Wait()
	}
}

func (s *stored) wantOnDisk() {
	s.t.Helper()
	if again := load(s.t, s.file.path); !bytes.Equal(again.Summary(), s.Summary()) {
		s.t.Fatalf("the file with %d keys differs from the map with %d", again.Len(), s.Len())
	}
}

func TestSaveWritesOnlyChanges(t *testing.T) {
	s := load(t, newPath(t))
	for i := range 2000 {
		s.set(i, 100)
	}
	whole := s.save()
	s = load(t, s.file.path)
	if !bytes.Equal(s.save(), whole) {
		t.Error("saving an unchanged map changed the file")
	}
	for range 1000 {
		s.set(7, 100)
	}
	if added, ok := bytes.CutPrefix(s.save(), whole); !ok || len(added) > 150 {
		t.Errorf("the changes of one key added %d bytes, want an append of at most 150", len(added))
	}
	for range 10 {
		s.set("large", 100_000)
		if size := len(s.save()); size > 2*s.Size()+slack {
			t.Fatalf("a map of %d bytes has a file of %d, want at most twice the size plus slack", s.Size(), size)
		}
	}
	s.wantOnDisk()
}

// twoSaves returns a file's path, its contents with one key, and its contents after a second key.
func twoSaves(t *testing.T) (path string, first, second []byte) {
	s := load(t, newPath(t))
	s.set("a", 1)
	first = s.save()
	s.set("b", 1)
	return s.file.path, first, s.save()
}

func TestTornTailIsNotDamage(t *testing.T) {
	path, first, second := twoSaves(t)
	for size := len(first); size < len(second); size++ {
		for _, zeros := range []int{0, len(second) - size} {
			must(t, os.WriteFile(path, slices.Concat(second[:size], make([]byte, zeros)), 0o600))
			if s := load(t, path); s.Len() != 1 || s.file.damage != nil {
				t.Fatalf("%d bytes and %d zeros: got %d keys and damage %v, want 1 key and no damage", size, zeros, s.Len(), s.file.damage)
			}
		}
	}
	s := load(t, path)
	s.set("c", 1)
	s.save()
	s.wantOnDisk()
}

func TestVanishedFileIsWrittenAgainWithoutAChange(t *testing.T) {
	path, _, _ := twoSaves(t)
	s := load(t, path)
	must(t, os.RemoveAll(filepath.Dir(path)))
	s.save()
	s.wantOnDisk()

	must(t, os.Remove(path))
	stop := s.run()
	stop()
	s.wantOnDisk()
}

func TestDamageRestoresNothing(t *testing.T) {
	path, first, second := twoSaves(t)
	for i := range second {
		flipped := bytes.Clone(second)
		flipped[i] ^= 0x80
		for _, damaged := range [][]byte{flipped, first[:i%len(first)]} {
			must(t, os.WriteFile(path, damaged, 0o600))
			if s := load(t, path); s.Len() != 0 || s.file.damage == nil {
				t.Fatalf("%q: got %d keys and damage %v, want no keys and an error", damaged, s.Len(), s.file.damage)
			}
		}
	}
}

func TestFailingDiskIsReportedAndTriedAgain(t *testing.T) {
	path := newPath(t)
	synctest.Test(t, func(t *testing.T) {
		must(t, os.WriteFile(filepath.Dir(path), nil, 0o600)) // unlike permissions, this stops root too
		s := load(t, path)
		defer s.run()()
		s.set("a", 1)
		time.Sleep(time.Minute)
		if err := s.file.Save(); err == nil || len(s.warnings) != 1 {
			t.Errorf("got %v and %d warnings, want an error and 1 warning", err, len(s.warnings))
		}
		must(t, os.Remove(filepath.Dir(path)))
		time.Sleep(maxRetry + time.Second)
		s.wantOnDisk()
	})
}

func TestSlowDiskDoesNotBlockWriters(t *testing.T) {
	path := newPath(t)
	synctest.Test(t, func(t *testing.T) {
		s := load(t, path)
		s.slowness = time.Minute
		stop, begun := s.run(), time.Now()
		for i := range 1000 {
			s.set(i*7%300, 1000)
			time.Sleep(time.Second)
		}
		if took := time.Since(begun); took != 1000*time.Second {
			t.Errorf("the writes took %v, want 1000s", took)
		}
		stop()
		s.wantOnDisk()
	})
}

func TestChangeIsOnDiskWithinASecond(t *testing.T) {
	path := newPath(t)
	synctest.Test(t, func(t *testing.T) {
		s := load(t, path)
		defer s.run()()
		for i := range 5 {
			s.set(i, 1)
			synctest.Wait()
			s.set(i, 2) // just too late for that save
			time.Sleep(400 * time.Millisecond)
			s.wantOnDisk()
		}
	})
}

func TestEachNameHasDistinctFile(t *testing.T) {
	taken := make(map[string]bool)
	for _, name := range []string{"a/b", "a_b", "a.b", "A/b", "a//b", "..", ".", "/", "../../epoch", "nul"} {
		path := strings.ToLower(Path("data", name, "plain"))
		if taken[path] || filepath.Dir(path) != filepath.Join("data", "maps") {
			t.Errorf("%q has the file %s, want a unique file in data/maps", name, path)
		}
		taken[path] = true
	}
}

// golden is the file of a plain map in which "k" is "v".
const golden = "parley-map 1\n" + "\x00\x00\x00\x00\x00\x00\x00\x32" + "\x00\x00\x00\x10\x5b\x63\xf2\xf4\xcf\x05\x00\x0b" +
	"\x00\x01k\x00\x06\x65\x17\x28\x98\x80\x00\x00\x00\x00\x02v" + "\n"

func TestFormat(t *testing.T) {
	dir := t.TempDir()
	must(t, os.Mkdir(filepath.Join(dir, "maps"), 0o700))
	must(t, os.WriteFile(filepath.Join(dir, "maps", "flags-2934fb49d6b38ade.plain"), []byte(golden), 0o600))
	if value, _ := load(t, Path(dir, "flags", "plain")).Get("k"); string(value) != "v" {
		t.Errorf("got %q, want v", value)
	}
}

func FuzzScan(f *testing.F) {
	fuzzing.Add(f, []byte(golden+golden[fileHead:]))
	f.Fuzz(func(t *testing.T, b []byte) {
		fuzzing.Allocs(t, len(b), func() {
			accept := func([]byte) error { return nil }
			intact, err := scan(bytes.NewReader(b), int64(len(b)), accept)
			if err != nil {
				return
			}
			if again, err := scan(bytes.NewReader(b), intact, accept); err != nil || again != intact {
				t.Fatalf("rescanning %d intact bytes gave %d, %v; want the same length", intact, again, err)
			}
		})
	})
}
