package broadcast

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"

	"github.com/parley-mesh/parley/codec"
)

// headerSupport is a wiring.HeaderChecker that fails for the nodes that it does not list.
type headerSupport map[string]bool

func (r headerSupport) ReadsHeaders(_ context.Context, node string) (bool, error) {
	reads, ok := r[node]
	if !ok {
		return false, errDown
	}
	return reads, nil
}

func TestHeadersGoOnlyToMembersThatReadThem(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNetwork(t)
		sender, current, old := n.add("sender", nil, Config{}), n.add("current", nil, Config{}), n.add("old", nil, Config{})
		n.add("unknown", nil, Config{})
		headers, err := codec.NewHeaders("trace", "1")
		if err != nil {
			t.Fatal(err)
		}
		ctx := codec.WithHeaders(t.Context(), headers)
		if _, err := sender.all.Reliable(ctx, "t", nil); err != nil || old.got.last().Headers != headers {
			t.Errorf("without a checker: got %v and %v, want %v", old.got.last().Headers, err, headers)
		}

		sender.all.deps.headers = headerSupport{"current": true, "old": false}
		receipt, _ := sender.all.Reliable(ctx, "t", nil)
		if got, gotOld := current.got.last().Headers, old.got.last().Headers; got != headers || !gotOld.IsZero() {
			t.Errorf("got %v at the current member and %v at the old one, want %v and none", got, gotOld, headers)
		}
		if len(receipt.Failed) != 1 || !errors.Is(receipt.Failed["unknown"], errDown) {
			t.Errorf("got the failures %v, want only that of the unknown member", receipt.Failed)
		}
		if _, err := sender.all.Reliable(t.Context(), "t", nil); err != nil {
			t.Errorf("without headers: got %v, want nil", err)
		}
	})
}
