package codec

import "testing"

func TestOverheadsMatchTheHeaderSizes(t *testing.T) {
	for _, c := range []struct {
		name      string
		got, want int
	}{
		{"EnvelopeOverhead", EnvelopeOverhead, envelopeHeader + extrasHeader + 2*MaxName + MaxTopic + MaxKey},
		{"ReplyOverhead", ReplyOverhead, replyHeader + MaxText},
		{"OutboxOverhead", OutboxOverhead, OutboxBatchSize + outboxMessageHeader + MaxTopic + MaxOutboxKey},
	} {
		if c.got != c.want {
			t.Errorf("got %s %d, want %d", c.name, c.got, c.want)
		}
	}
}
