package session

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/internal/limit/budget"
)

// quickConn accepts every write immediately.
type quickConn struct{ Conn }

func (quickConn) TryWrite(b []byte) int { return len(b) }

func TestIdleSessionKeepsNoLargeBuffers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &session{Memory: NewMemory(budget.New(64 << 20))}
		s.lanes.init(s)
		o, l := newOutput(quickConn{}, s.Memory), s.lanes.publishes
		for burst := range 2 {
			for range 2 {
				o.lock()
				o.buf = append(o.buf, make([]byte, 1<<20)...)
				o.unlock()
				o.Flush()
				l.next(laneBatch{make([]item, 1), make([]byte, 1<<20)})
			}
			time.Sleep(2 * trimDelay)
			synctest.Wait()
			frames, publishes := cap(o.buf)+cap(o.spare), l.waiting.capacity()+l.spare.capacity()
			if frames > assuredBytes || publishes > assuredBytes {
				t.Errorf("after burst %d the session keeps %d bytes for frames and %d for publishes, want at most assuredBytes each", burst, frames, publishes)
			}
		}
	})
}
