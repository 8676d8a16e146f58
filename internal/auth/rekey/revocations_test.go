package rekey_test

import (
	"fmt"
	"testing"

	"github.com/parley-mesh/parley/internal/auth/rekey"
)

func TestCompareRevocations(t *testing.T) {
	none, one, other := rekey.RevocationList{Digest: "0"}, rekey.RevocationList{Entries: 1, Digest: "1"}, rekey.RevocationList{Entries: 1, Digest: "2"}
	for want, lists := range map[string]map[string]rekey.RevocationList{
		"{0 [] [] []}":        nil,
		"{1 [a b] [] []}":     {"a": one, "b": one},
		"{1 [c] [a b] []}":    {"a": none, "b": none, "c": one},
		"{1 [b c] [a] []}":    {"a": one, "b": other, "c": other},
		"{1 [a] [b c] [old]}": {"a": other, "b": one, "c": none, "old": {}},
	} {
		if got := fmt.Sprint(rekey.CompareRevocations(lists)); got != want {
			t.Errorf("%v: got %s, want %s", lists, got, want)
		}
	}
}

// Nodes that report no revocation list must not block a rotation.
func TestRotateWithUnreportedLists(t *testing.T) {
	w := newWorld(t, "a", "b")
	_, r, err := w.nodes["a"].keys.Rotate(t.Context())
	if got := r.Revocations(); err != nil || len(got.Unreported) != 2 {
		t.Errorf("got %+v, %v; want 2 unreported lists and no error", got, err)
	}
}
