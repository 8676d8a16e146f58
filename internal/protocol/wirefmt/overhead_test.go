package wirefmt

import (
	"testing"

	"github.com/parley-mesh/parley/internal/protocol/valid"
)

func TestOverheadsMatchTheHeaderSizes(t *testing.T) {
	for _, c := range []struct {
		name      string
		got, want int
	}{
		{"EnvelopeOverhead", EnvelopeOverhead, envelopeHeader + extrasHeader + 2*valid.MaxName + valid.MaxTopic + valid.MaxKey},
		{"ReplyOverhead", ReplyOverhead, replyHeader + MaxText},
		{"OutboxOverhead", OutboxOverhead, OutboxBatchSize + outboxMessageHeader + valid.MaxTopic + MaxOutboxKey},
	} {
		if c.got != c.want {
			t.Errorf("got %s %d, want %d", c.name, c.got, c.want)
		}
	}
}
