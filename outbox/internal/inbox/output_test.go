package inbox

import (
	"encoding/binary"
	"log/slog"
	"slices"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/internal/limit/ratelog"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
)

func TestOnlyTheExcessOfUnstoredResultsIsDropped(t *testing.T) {
	large, small := make([]byte, 900_000), make([]byte, 100)
	held := map[string][]byte{
		outputTotal: binary.AppendVarint(nil, 40*outputCost(large)+outputCost(small)),
		"small":     small,
	}
	for seq := range uint64(40) {
		held[outputKey("large", seq)] = large
	}
	var b Inbox
	b.quiet = ratelog.New(slog.New(slog.DiscardHandler))
	held = b.trimUnstored(held)

	var kept int64
	for key, value := range held {
		if key != outputTotal && value != nil {
			kept += outputCost(value)
		}
	}
	total, _ := binary.Varint(held[outputTotal])
	if want := 37*outputCost(large) + outputCost(small); kept != want || total != want {
		t.Errorf("%d bytes are kept and %d counted; want %d", kept, total, want)
	}
}

func TestInboxEvictsTheResultsOfTheSenderWithTheMost(t *testing.T) {
	b := openTemporary(t, journal)
	b.cfg.maxOutputBytes = 8 << 10
	for seq := range uint64(20) {
		key := watermarkKey([]string{"modest", "greedy"}[min(seq, 1)], wirefmt.OutboxStream{})
		err := b.Update(t.Context(), func(tx *Tx) error {
			b.writeOutput(tx, key, &wirefmt.OutboxOutput{Seq: seq})
			return nil
		})
		keys := outputKeys(b)
		if err != nil || len(keys) > 8 || !slices.Contains(keys, outputKey(key, seq)) || !strings.HasPrefix(keys[len(keys)-1], "modest") {
			t.Fatalf("results = %q, %v, want at most 8, including the newest and the modest sender's", keys, err)
		}
	}
}

// outputKeys returns the keys of the results that b keeps for their senders.
func outputKeys(b *Inbox) (keys []string) {
	_ = b.View(func(tx *Tx) error {
		keys = slices.Collect(keysOf(tx.Range(outputBucket, nil)))
		return nil
	})
	return slices.DeleteFunc(keys, func(k string) bool { return k == outputTotal })
}
