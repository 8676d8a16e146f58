package broadcast

import (
	"slices"
	"testing"

	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
)

func TestLimitsInEffectFollowTheConfig(t *testing.T) {
	for _, c := range []struct {
		cfg  Config
		want []int // MaxMessage, MaxGossip, Fanout, MaxQueueMessages and MaxQueueBytes
	}{
		{Config{}, []int{1 << 20, 1 << 10, 32, 16384, 8 << 20}},
		{Config{MaxMessage: 1, MaxGossip: 1, Fanout: 1}, []int{1, 1, 1, 16384, 8 << 20}},
		{Config{MaxMessage: MaxMaxMessage, MaxGossip: 1 << 10}, []int{MaxMaxMessage, 1 << 10, 32, 16384, 4 * MaxMaxMessage}},
	} {
		s := newNetwork(t).add("a", nil, c.cfg).all.Stats()
		if got := []int{s.MaxMessage, s.MaxGossip, s.Fanout, s.MaxQueueMessages, s.MaxQueueBytes}; !slices.Equal(got, c.want) {
			t.Errorf("got %v, want %v", got, c.want)
		}
	}
}

func TestLargestMessageFillsAnEnvelope(t *testing.T) {
	if want := wirefmt.MaxBody - wirefmt.EnvelopeOverhead; MaxMaxMessage != want {
		t.Errorf("MaxMaxMessage = %d, want %d", MaxMaxMessage, want)
	}
}
