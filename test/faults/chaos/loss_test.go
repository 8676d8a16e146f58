//go:build integration

package chaos_test

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/sp"
	"github.com/parley-mesh/parley/test/tools/chaos"
)

// A trial describes how one connection is broken.
type trial struct {
	size    int  // message size in bytes
	pressed bool // the receiver stops reading before the cut, so all socket buffers are full
	reset   bool
}

func (tr trial) String() string {
	s := fmt.Sprintf("%d B", tr.size)
	if tr.pressed {
		s += ", pressed"
	}
	if tr.reset {
		return s + ", reset"
	}
	return s + ", cut"
}

// cut waits until messages flow and then breaks the connection.
func (tr trial) cut(t *testing.T, proxy *chaos.Proxy) {
	begin := proxy.Counts().Up
	testwait.For(t, "messages flow", func() bool { return proxy.Counts().Up > begin+64<<10 })
	if tr.pressed {
		proxy.Pause()
		last, since := proxy.Counts(), time.Now()
		for time.Since(since) < 30*time.Millisecond { // wait until the proxy has stopped forwarding
			if now := proxy.Counts(); now != last {
				last, since = now, time.Now()
			}
			time.Sleep(time.Millisecond)
		}
		time.Sleep(30 * time.Millisecond) // lets the senders fill the buffers
	}
	if tr.reset {
		proxy.ResetAll()
	} else {
		proxy.CutAll()
	}
	proxy.Resume()
}

// lost returns the bytes that were accepted, but neither received nor reported as unsent.
func (tr trial) lost(t *testing.T) int {
	var received atomic.Int64
	puller, err := sp.ListenPuller("tcp://127.0.0.1:0", func(context.Context, sp.Inbound) { received.Add(1) }, sp.Config{Logger: silent})
	if err != nil {
		t.Fatal(err)
	}
	defer puller.Close()
	proxy := listen(t, chaos.Config{Target: target(puller.URL()), Buffer: socketBuffer})
	p, err := sp.DialPushConn(within(t, waitLimit), "tcp://"+proxy.Addr(), sp.Config{Logger: silent})
	if err != nil {
		t.Fatal(err)
	}
	defer p.Close()
	var sent int
	var wg sync.WaitGroup
	wg.Go(func() {
		body := make([]byte, tr.size)
		for p.Send(context.Background(), body) == nil {
			sent++
		}
	})
	testwait.For(t, "a message arrives", func() bool { return received.Load() > 0 })
	tr.cut(t, proxy)
	wg.Wait()
	_ = p.Close()
	reported := len(p.Unsent())
	testwait.For(t, "the puller is done with the connection", func() bool {
		st := puller.Stats()
		return st.Pipes == 0 && st.Pending == 0
	})
	return (sent - int(received.Load()) - reported) * (tr.size + lengthSize)
}

// A broken connection loses no more than the sockets held, however fast the sender is.
func TestLossPerCut(t *testing.T) {
	t.Parallel()
	rounds := max(1, int(testwait.Duration(short)/(2*time.Second)))
	for _, tr := range []trial{{size: 64}, {size: 64, reset: true}, {size: 64, pressed: true}, {size: 1024}, {size: 1024, reset: true}, {size: 1024, pressed: true}} {
		worst := 0
		for range rounds {
			lost := tr.lost(t)
			if most := held(); lost < 0 || most > 0 && lost > most {
				t.Errorf("%v: %d bytes were lost; the sockets hold %d", tr, lost, most)
			}
			worst = max(worst, lost)
		}
		t.Logf("%-22v lost at most %8d bytes", tr, worst)
	}
}
