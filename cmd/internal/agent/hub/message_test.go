package hub

import (
	"context"
	"errors"
	"testing"

	"github.com/parley-mesh/parley/unicast"
)

// The sender reports ErrNotStarted as a timeout, so no other cause may match it.
func TestOnlyATimeoutIsBlamedOnTheListeners(t *testing.T) {
	for cause, isTimeout := range map[error]bool{
		context.DeadlineExceeded: true, unicast.ErrExpired: true,
		context.Canceled: false, unicast.ErrClosed: false,
	} {
		err := new(message).notStartedError(cause)
		if errors.Is(err, ErrNotStarted) != isTimeout || !unicast.IsRejection(err) || !errors.Is(err, cause) {
			t.Errorf("%v: got %v, want a rejection that wraps the cause, with ErrNotStarted = %v", cause, err, isTimeout)
		}
	}
}
