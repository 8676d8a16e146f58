package once

import (
	"fmt"
	"testing"

	"github.com/parley-mesh/parley/codec"
)

// handle runs a message with a key unless the key is already known, and reports whether it ran.
func (x *Keys) handle(from, key string, size int) bool {
	one, mine := x.Begin(from, key, Content{})
	if mine {
		x.Finish(one, Answer{Status: codec.StatusOK, Body: make([]byte, size)})
	}
	return mine
}

// A sender with many keys or large answers evicts only its own keys.
func TestSenderEvictsOnlyItsOwnKeys(t *testing.T) {
	var x Keys
	const n = 2048
	for i := range n {
		x.handle("node1", fmt.Sprint(i), 1000)
	}
	for i := range 2 * keptKeyBytes / keyBytes {
		x.handle("mallory", fmt.Sprint(i), 0)
	}
	for i := range 100 {
		x.handle("mallory", fmt.Sprint("large ", i), 1<<20)
	}
	for i := range n {
		if x.handle("node1", fmt.Sprint(i), 1000) {
			t.Fatalf("key %d of node1 was forgotten", i)
		}
	}
	if x.handle("mallory", "large 99", 0) {
		t.Error("mallory's latest key was forgotten")
	}
}

func TestLargestAnswerIsRemembered(t *testing.T) {
	var x Keys
	x.handle("node1", "large", codec.MaxBody)
	if x.handle("node1", "large", codec.MaxBody) {
		t.Error("got a second run of the handler, want the stored answer")
	}
}
