package once

import (
	"fmt"
	"testing"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

// ask has a message with a key handled, unless that is known, and reports whether it was.
func (x *Keys) ask(from, key string, size int) bool {
	one, mine := x.Begin(from, key, Content{})
	if mine {
		x.Finish(one, Answer{Status: codec.StatusOK, Body: make([]byte, size)})
	}
	return mine
}

// TestKeysAreBounded: a key that is asked for again and again takes no less for it.
func TestKeysAreBounded(t *testing.T) {
	var x Keys
	const size = 1 << 20
	for i := range testwait.Size(40, 80) {
		for j := range i {
			x.ask("node1", fmt.Sprint(j), size)
		}
		x.ask("node1", fmt.Sprint(i), size)
		bytes := 0
		for _, one := range x.known {
			bytes += cap(one.Answer.Body)
		}
		if bytes > keptKeyBytes || bytes > x.bytes {
			t.Fatalf("%d bytes of answers are kept after %d keys, and %d are counted", bytes, i+1, x.bytes)
		}
	}
	refused, _ := x.Begin("node1", "refused", Content{})
	x.Finish(refused, Answer{Status: codec.StatusBusy})
	if len(x.byBound) != len(x.known) {
		t.Errorf("%d bound keys are kept for %d messages", len(x.byBound), len(x.known))
	}
	if !x.ask("node1", "large", codec.MaxBody) || x.ask("node1", "large", codec.MaxBody) {
		t.Error("the largest answer is not remembered")
	}
}

// TestYoungKeysStay: one that was asked for lately is known, however old it is.
func TestYoungKeysStay(t *testing.T) {
	var x Keys
	handled := 0
	ask := func(key string) {
		if x.ask("node1", key, 0) {
			handled++
		}
	}
	const n = 2 * keptKeyBytes / keyBytes
	for i := range n {
		ask(fmt.Sprint(i))
		if i%100 == 0 {
			ask("again")
		}
	}
	if handled != n+1 {
		t.Errorf("%d were handled, want %d", handled, n+1)
	}
}

// TestKeysOfOthers: whoever sends many keys, or has large answers, has its own forgotten.
func TestKeysOfOthers(t *testing.T) {
	var x Keys
	const n = 2048
	for i := range n {
		x.ask("node1", fmt.Sprint(i), 1000)
	}
	for i := range 2 * keptKeyBytes / keyBytes {
		x.ask("mallory", fmt.Sprint(i), 0)
	}
	for i := range 100 {
		x.ask("mallory", fmt.Sprint("large ", i), 1<<20)
	}
	for i := range n {
		if x.ask("node1", fmt.Sprint(i), 1000) {
			t.Fatalf("key %d of node1 was forgotten", i)
		}
	}
	if x.ask("mallory", "large 99", 0) {
		t.Error("mallory's latest was forgotten")
	}
}

// TestKeysOfBusySenders: many who came once do not have the latest keys of a busy one forgotten.
func TestKeysOfBusySenders(t *testing.T) {
	var x Keys
	for i := range 2 * keptKeyBytes / keyBytes {
		x.ask(fmt.Sprint("once ", i), "", 0)
	}
	for i := range 5000 {
		x.ask("busy", fmt.Sprint(i), 0)
		if i >= 10 && x.ask("busy", fmt.Sprint(i-10), 0) {
			t.Fatalf("key %d was forgotten ten keys later", i-10)
		}
	}
}

func TestRunningKeysStay(t *testing.T) {
	var x Keys
	x.Begin("node1", "slow", Content{})
	for i := range 2 * keptKeyBytes / keyBytes {
		x.ask("node1", fmt.Sprint(i), 0)
	}
	if x.ask("node1", "slow", 0) {
		t.Error("a second message with the key was handled beside the first")
	}
}
