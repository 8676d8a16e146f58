package sp

import (
	"errors"
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/fuzzing"
)

// A frame without a request id never completes a request successfully, and is malformed on a
// connection that has not announced notices.
func FuzzNotice(f *testing.F) {
	for kind := range byte(5) {
		fuzzing.Add(f, []byte{kind, 0x80, 0, 0, 0}, true)
		fuzzing.Add(f, []byte{kind, 0x80, 0, 0, 0}, false)
		fuzzing.Add(f, []byte{kind}, true)
	}
	f.Fuzz(func(t *testing.T, frame []byte, announced bool) {
		c := &pendingCall{id: 1 << 31, done: make(chan struct{}, 1)}
		r := &RequestConn{c: &client{cfg: Config{InFlight: 4}, stats: new(counters)}, calls: []*pendingCall{c}, inFlight: 1}
		if announced {
			r.onCapacity = func(n int) {
				if n < 0 || n > 4 {
					t.Errorf("capacity = %d, want 0 to 4", n)
				}
			}
		}
		err := r.handleNotice(frame)
		if (err != nil || !announced) && !errors.Is(err, ErrMalformed) || len(c.done) > 0 && c.err == nil {
			t.Errorf("handleNotice = %v and call error = %v, want ErrMalformed (or nil if announced) and no successful call", err, c.err)
		}
	})
}
