package broadcast

import (
	"context"
	"errors"
	"io"
	"testing"
)

// A closingSender closes its Broadcaster, and fails before the call's context is cancelled.
type closingSender struct {
	*fakeNode
	closeBroadcaster func()
}

func (s closingSender) SendReserved(context.Context, string, string, []byte) error {
	s.closeBroadcaster()
	return io.ErrClosedPipe
}

func TestSendReportsCloseEvenIfSenderFailsFirst(t *testing.T) {
	open, cancel := context.WithCancel(t.Context())
	defer cancel()
	b := &Broadcaster{ctx: open, mail: closingSender{new(fakeNode), cancel}}
	d := &dispatch{b: b, payload: new(encoded), live: map[string]bool{"peer": true}, nodes: []string{"peer"}, instances: []uint64{0}}
	_, err := d.send(t.Context(), "peer")
	if !errors.Is(err, ErrClosed) || !errors.Is(err, io.ErrClosedPipe) {
		t.Errorf("the error is %v, want both the close and the sender's error", err)
	}
}
