package main

import (
	"slices"
	"testing"
	"time"
)

// A taker counts messages, notes how many there are at least by the next mark, and when a
// mark came first.
func TestTaker(t *testing.T) {
	k := taker{slot: &slot{}}
	plain := make([]byte, 16)
	for range noteEvery + 1 {
		k.take(plain)
	}
	if n := k.count.Load(); n != noteEvery {
		t.Errorf("%d noted after %d messages", n, noteEvery+1)
	}
	k.take(markBody(16, 1))
	at := k.at.Load()
	if n, mark := k.count.Load(), k.mark.Load(); n != noteEvery+1 || mark != 1 || at == 0 {
		t.Errorf("%d messages, mark %d at %d", n, mark, at)
	}
	k.take(plain)
	k.take(markBody(16, 1))
	if n := k.count.Load(); n != noteEvery+1 || k.at.Load() != at {
		t.Errorf("a mark that came again counts: %d messages", n)
	}
}

// losing publishes to takers at once, and loses what it is told to.
type losing struct {
	takers []*taker
	lose   func(to int, body []byte) bool
}

func (p *losing) publish(body []byte) error {
	for i, k := range p.takers {
		if !p.lose(i, body) {
			k.take(body)
		}
	}
	return nil
}

func (*losing) flush() error { return nil }

// A mark is sent until everybody has it, and then all counts are exact.
func TestMark(t *testing.T) {
	var b board
	f := fanout{t: task{size: 16, nodes: 3}, slots: b[:3]}
	p, tries := &losing{}, 0
	for i := range f.slots {
		p.takers = append(p.takers, &taker{slot: &f.slots[i]})
	}
	p.lose = func(to int, body []byte) bool {
		if body[0] != 0 {
			tries++
			return tries < 10 && to == 1
		}
		return to == 2
	}
	f.publisher = p
	for range 5 {
		if err := p.publish(make([]byte, 16)); err != nil {
			t.Fatal(err)
		}
	}
	before := monotonic()
	at, err := f.mark(time.Millisecond)
	if err != nil {
		t.Fatal(err)
	}
	if at < before || tries < 10 {
		t.Errorf("marked at %d, %d tries since %d", at, tries, before)
	}
	if n := f.counts(); !slices.Equal(n, []uint64{5, 5, 0}) {
		t.Errorf("counts: %v", n)
	}
}

// Nobody may be further ahead than others can keep.
func TestAhead(t *testing.T) {
	for _, c := range []struct{ size, nodes, want int }{{64, 1, 98304}, {64, 8, 16384}, {64, 64, 2048}, {1024, 1, 6144}, {1024, 64, 2048}} {
		if n := (task{size: c.size, nodes: c.nodes}).ahead(); n != c.want {
			t.Errorf("%d B to %d: %d", c.size, c.nodes, n)
		}
	}
}
