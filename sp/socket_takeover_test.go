package sp

import (
	"context"
	"runtime"
	"sync"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/await"
)

// When a handler is slow, a new goroutine takes over reading. Close must wait for that goroutine, even during the
// handover.
func TestCloseWaitsForReaderTakeover(t *testing.T) {
	links, release := make(chan *link, 1), make(chan struct{})
	rep, err := ListenReplier("tcp://127.0.0.1:0", func(_ context.Context, in Inbound) []byte {
		if string(in.Body) == "slow" {
			l := <-links
			private[sync.Mutex](l.out, "mu").Lock() // blocks the new reader in its flush
			<-release
			return nil
		}
		return in.Body
	}, Config{})
	if err != nil {
		t.Fatal(err)
	}
	defer rep.Close()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	q, err := DialRequestConn(ctx, rep.URL(), Config{})
	if err != nil {
		t.Fatal(err)
	}
	defer q.Close()
	if _, err := q.Request(ctx, []byte("x")); err != nil {
		t.Fatal(err)
	}
	l := rep.snapshot()[0]
	l.handlers.Wait()
	l.slow.Store(0) // on a busy machine the first handler may have counted as slow
	links <- l

	slow, giveUp := context.WithCancel(ctx)
	asked := make(chan struct{})
	go func() {
		defer close(asked)
		_, _ = q.Request(slow, []byte("slow"))
	}()
	for taken := false; !taken; time.Sleep(time.Millisecond) {
		if ctx.Err() != nil {
			t.Fatal("no goroutine took over reading")
		}
		l.taking.Lock()
		taken = l.slow.Load() > 0
		l.taking.Unlock()
	}
	over := make(chan struct{})
	go func() { // as Close does
		defer close(over)
		rep.wg.Wait()
	}()
	yield := func() {
		for range 1000 {
			runtime.Gosched()
		}
	}
	yield() // lets the goroutine reach Wait
	close(release)
	l.handlers.Wait()
	yield() // gives Wait a chance to return early
	private[sync.Mutex](l.out, "mu").Unlock()
	giveUp()
	<-asked
	if _, err := q.Request(ctx, []byte("x")); err != nil {
		t.Error(err)
	}
	if await.IsClosed(over) {
		t.Error("Close would not have waited for the new reader")
	}
	_ = rep.Close()
	<-over
}
