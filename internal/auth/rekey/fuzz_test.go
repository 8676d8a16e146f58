package rekey_test

import (
	"encoding/json"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/fuzzing"
)

// FuzzAnswer checks that no single request from another node changes the primary key or adds more than one key, and
// that replies are valid JSON.
func FuzzAnswer(f *testing.F) {
	for _, call := range []string{
		`{"op":"list"}`, `{"op":"fetch"}`, `{"op":"add","key":"MDEyMzQ1Njc4OWFiY2RlZg=="}`, `{"op":"use","id":"1a2b3c4d"}`, `{"op":"remove","id":""}`, `{"op":`, `[]`,
		`{"` + strings.Repeat("\xff", 4000) + `":1}`,
	} {
		fuzzing.Add(f, []byte(call))
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		n := newWorld(t, "a").nodes["a"]
		before := n.ring.IDs()
		var reply []byte
		var err error
		fuzzing.LibraryAllocs(t, len(b), func() { reply, err = n.handler(t.Context(), "b", b) })
		if ids := n.ring.IDs(); len(ids) == 0 || len(ids) > 2 || ids[0] != before[0] {
			t.Errorf("request %s changed the keys from %v to %v", b, before, ids)
		}
		if err == nil && !json.Valid(reply) {
			t.Errorf("request %s: got reply %q, want valid JSON", b, reply)
		}
	})
}
