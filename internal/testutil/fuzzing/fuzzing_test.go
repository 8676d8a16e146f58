package fuzzing

import "testing"

type recorder struct {
	testing.TB
	failed bool
}

func (r *recorder) Helper()               {}
func (r *recorder) Errorf(string, ...any) { r.failed = true }

var sink []byte

func TestAllocs(t *testing.T) {
	for _, c := range []struct {
		name   string
		input  int
		f      func()
		failed bool
	}{
		{"nothing", 0, func() {}, false},
		{"within the allowance", 1000, func() { sink = make([]byte, 60<<10) }, false},
		{"an unchecked length", 1000, func() { sink = make([]byte, 1<<20) }, true},
		{"many small allocations", 10, func() {
			for range 10_000 {
				sink = make([]byte, 16)
			}
		}, true},
		{"a large input", 1 << 20, func() { sink = make([]byte, 2<<20) }, false},
	} {
		r := &recorder{TB: t}
		Allocs(r, c.input, c.f)
		if r.failed != (c.failed && !raceEnabled) {
			t.Errorf("%s: got failed=%v, want %v", c.name, r.failed, c.failed)
		}
	}
	first := true
	r := &recorder{TB: t}
	Allocs(r, 0, func() {
		if first {
			sink = make([]byte, 1<<20)
		}
		first = false
	})
	if r.failed {
		t.Error("a one-time allocation was charged to the input")
	}
}

func BenchmarkAllocs(b *testing.B) {
	for b.Loop() {
		Allocs(b, 0, func() {})
	}
}
