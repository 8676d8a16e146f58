package outbox

import (
	"encoding/binary"
	"log/slog"
	"testing"

	"github.com/parley-mesh/parley/internal/ratelog"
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
