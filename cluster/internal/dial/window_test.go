package dial

import (
	"context"
	"net"
	"os"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"
)

const testOverdue = 250 * time.Millisecond

func TestWindowLimitsOnlyRelayedBursts(t *testing.T) {
	for use, want := range map[use]int32{forUser: 100, forRelay: initialRelayedDials + 1} {
		synctest.Test(t, func(t *testing.T) {
			const roundTrip = 10 * time.Millisecond
			w := newWindow()
			var started atomic.Int32
			for range 100 {
				go func() {
					if s, err := w.acquire(t.Context(), Request{use: use}, testOverdue); err == nil {
						started.Add(1)
						time.Sleep(roundTrip)
						s.release(true)
					}
				}()
			}
			synctest.Wait()
			if got := started.Load(); got != want {
				t.Errorf("use %d: %d dials before the first answer, want %d", use, got, want)
			}
			time.Sleep(7 * roundTrip)
			if got := started.Load(); got != 100 {
				t.Errorf("use %d: %d of 100 dials after seven round trips", use, got)
			}
		})
	}
}

func TestThrottledWindowSpacesSYNsHoweverLongCallersWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := &window{size: 1, hasShrunk: true, isThrottled: true}
		lastSYN := time.Now().Add(-redialGap)
		for timeout := 50 * time.Millisecond; timeout < redialGap; timeout += 100 * time.Millisecond {
			s, err := w.acquire(t.Context(), Request{}, testOverdue)
			if got := time.Since(lastSYN); err != nil || got != redialGap {
				t.Fatalf("a dial starts %v after the last SYN, want %v; error: %v", got, redialGap, err)
			}
			lastSYN = time.Now().Add(timeout.Truncate(synGap))
			time.Sleep(timeout)
			s.release(false)
		}
		s, _ := w.acquire(t.Context(), Request{}, testOverdue)
		s.release(true)
		if w.isThrottled {
			t.Error("the window is still throttled after an answer")
		}
	})
}

func TestTimeoutIsNotAnAnswer(t *testing.T) {
	for cause, want := range map[error]bool{os.ErrDeadlineExceeded: false, context.DeadlineExceeded: false, syscall.ECONNREFUSED: true} {
		if got := isAnswer(t.Context(), &net.OpError{Op: "dial", Err: cause}); got != want {
			t.Errorf("%v: got %v, want %v", cause, got, want)
		}
	}
}
