package outbox

import (
	"testing"
	"time"
)

func TestDefaultAttemptsDeriveFromRetryDuration(t *testing.T) {
	for _, c := range []struct {
		cfg         Config
		node, group int64
	}{
		{Config{}, 23, 90},
		{Config{MaxAttempts: 3, RetryFor: time.Hour}, 3, 3},
		{Config{MaxBackoff: time.Millisecond}, 10, 10},
		{Config{MaxBackoff: 100 * time.Millisecond, RetryFor: 750 * time.Millisecond}, 11, 10},
		{Config{RetryFor: time.Nanosecond, GroupRetryFor: 24 * time.Hour}, 2, 1930},
	} {
		cfg, err := c.cfg.withDefaults()
		if err != nil || cfg.nodeAttempts != c.node || cfg.groupAttempts != c.group {
			t.Errorf("got %+v, %v, want %d node attempts and %d group attempts", cfg, err, c.node, c.group)
		}
	}
}
