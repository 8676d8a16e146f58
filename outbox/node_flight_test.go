package outbox_test

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/outbox"
	"github.com/parley-mesh/parley/parleytest"
	"github.com/parley-mesh/parley/unicast"
)

// A pair is an outbox on node a and its receiver b. The receiver's handler checks that messages arrive in order and
// take effect once.
type pair struct {
	*parleytest.Cluster
	t       *testing.T
	dirs    map[string]string
	inbox   outbox.InboxConfig
	work    func(ctx context.Context, m outbox.Message) error // called before the effect; may be nil
	out     *outbox.Outbox
	in      *outbox.Inbox
	mail    *unicast.Messenger // node a's Messenger
	handled atomic.Int64       // successful handler calls
}

func onPair(t *testing.T, test func(*testing.T, *pair)) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		p := &pair{Cluster: parleytest.New(t), t: t, dirs: map[string]string{"a": t.TempDir(), "b": t.TempDir()}}
		p.start("a")
		test(t, p)
	})
}

func (p *pair) start(name string) {
	cfg := parley.Config{Name: name, DataDir: p.dirs[name], Inbox: p.inbox, Logger: slog.New(slog.DiscardHandler)}
	outbox.WithoutSync(&cfg.Outbox, &cfg.Inbox)
	if name == "a" {
		n := p.Start(cfg)
		p.out, p.mail = n.Outbox, n.Mail
		return
	}
	cfg.InboxHandler = outbox.HandlerFunc(p.handle)
	p.in = p.Start(cfg).Inbox
}

func (p *pair) handle(ctx context.Context, tx *outbox.Tx, m outbox.Message) error {
	if p.work != nil {
		if err := p.work(ctx, m); err != nil {
			return err
		}
	}
	last, count := effectOf(tx)
	if m.Seq <= last {
		p.t.Errorf("got message %d after %d, want increasing numbers", m.Seq, last)
	}
	p.handled.Add(1)
	return tx.Put("effects", []byte("all"), binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(nil, m.Seq), count+1))
}

func effectOf(tx *outbox.Tx) (last, count uint64) {
	if v := tx.Get("effects", []byte("all")); v != nil {
		return binary.BigEndian.Uint64(v), binary.BigEndian.Uint64(v[8:])
	}
	return 0, 0
}

// put stores count messages for b concurrently, so that they share commits.
func (p *pair) put(count, size int) {
	var wg sync.WaitGroup
	body := make([]byte, size)
	for range count {
		wg.Go(func() {
			if _, err := p.out.Put(p.t.Context(), "b", "t", body, outbox.Options{}); err != nil {
				p.t.Error(err)
			}
		})
	}
	wg.Wait()
}

// flush waits for delivery and checks the number of effects.
func (p *pair) flush(effects int) {
	p.t.Helper()
	ctx, cancel := context.WithTimeout(p.t.Context(), time.Hour)
	defer cancel()
	if err := p.out.Flush(ctx); err != nil {
		p.t.Fatalf("Flush: %v; receivers = %+v", err, p.out.Receivers())
	}
	_ = p.in.View(func(tx *outbox.Tx) error {
		if _, count := effectOf(tx); count != uint64(effects) {
			p.t.Errorf("%d effects, want %d", count, effects)
		}
		return nil
	})
	synctest.Wait()
	if used := friend.Of(p.mail).Budget().Used(); used != 0 {
		p.t.Errorf("%d bytes of the budget are in use, want 0", used)
	}
}

// deliver sends a backlog over link. It returns the elapsed time, and the ratio of traffic to payload.
func (p *pair) deliver(link parleytest.Link, count, size int) (took time.Duration, traffic float64) {
	p.t.Helper()
	p.start("b")
	p.SetLink("a", "b", link)
	began, before := time.Now(), p.Traffic()
	p.put(count, size)
	p.flush(count)
	took, traffic = time.Since(began), float64(p.Traffic()-before)/float64(count*size)
	p.t.Logf("%v, %.2f times the bytes, %d batches", took, traffic, p.out.Stats().Batches)
	return took, traffic
}

func timeOnLink(link parleytest.Link, bytes int) time.Duration {
	return time.Duration(float64(8*bytes) / float64(link.Rate) * float64(time.Second))
}

func TestBacklogSaturatesHighLatencyLink(t *testing.T) {
	testwait.Heavy(t)
	for _, roundTrip := range []time.Duration{30 * time.Millisecond, 120 * time.Millisecond} {
		t.Run(roundTrip.String(), func(t *testing.T) {
			onPair(t, func(t *testing.T, p *pair) {
				const count, size = 2000, 4 << 10
				link := parleytest.Link{RoundTrip: roundTrip, Rate: 40e6}
				took, traffic := p.deliver(link, count, size)
				if took > timeOnLink(link, count*size)*11/10+14*roundTrip || traffic > 1.05 {
					t.Fail()
				}
			})
		})
	}
}

func TestBacklogIsSentOnceOverLowBandwidthLink(t *testing.T) {
	testwait.Heavy(t)
	for _, c := range []struct{ count, size int }{{40, 60 << 10}, {2, 1 << 20}, {1000, 1 << 10}} {
		t.Run(fmt.Sprint(c), func(t *testing.T) {
			onPair(t, func(t *testing.T, p *pair) {
				took, traffic := p.deliver(lowBandwidthLink, c.count, c.size)
				if took > timeOnLink(lowBandwidthLink, c.count*c.size)*13/10 || traffic > 1.15 {
					t.Fail()
				}
			})
		})
	}
}

func TestSlowHandlerGetsFewMessagesTwice(t *testing.T) {
	for _, c := range []struct {
		each        time.Duration
		count, size int
	}{{time.Millisecond, 2000, 1 << 10}, {50 * time.Millisecond, 100, 4 << 10}, {5 * time.Second, 5, 200 << 10}} {
		t.Run(c.each.String(), func(t *testing.T) {
			onPair(t, func(t *testing.T, p *pair) {
				p.work = func(context.Context, outbox.Message) error {
					time.Sleep(c.each)
					return nil
				}
				took, traffic := p.deliver(parleytest.Link{RoundTrip: 120 * time.Millisecond}, c.count, c.size)
				if took > time.Duration(c.count)*c.each*12/10+2*time.Second || traffic > 1.3 {
					t.Fail()
				}
			})
		})
	}
}

func TestFailureAmongStreamedBatchesKeepsTheOrder(t *testing.T) {
	onPair(t, func(t *testing.T, p *pair) {
		p.inbox.Concurrent = true
		calls := make(map[uint64]int)
		p.work = func(_ context.Context, m outbox.Message) error {
			calls[m.Seq]++
			switch {
			case m.Seq == 300 && calls[m.Seq] < 3:
				return errors.New("not yet")
			case m.Seq == 600:
				time.Sleep(30 * time.Millisecond) // long enough to be detached from the worker goroutine
				return outbox.ErrNever
			}
			return nil
		}
		p.start("b")
		p.SetLink("a", "b", parleytest.Link{RoundTrip: 50 * time.Millisecond, Rate: 20e6})
		p.put(1000, 1<<10)
		p.flush(999)
		if st := p.out.Stats(); st.Failures != 3 || st.Delivered != 999 || calls[300] != 3 || calls[600] != 1 {
			t.Errorf("messages 300 and 600 had %d and %d calls, stats = %+v, want 3, 1, Failures 3 and Delivered 999", calls[300], calls[600], st)
		}
	})
}

func TestMessageRemovedBehindAStuckOneIsNotHandled(t *testing.T) {
	for _, concurrent := range []bool{false, true} {
		t.Run(fmt.Sprint("concurrent ", concurrent), func(t *testing.T) {
			onPair(t, func(t *testing.T, p *pair) {
				p.inbox.Concurrent = concurrent
				p.work = func(_ context.Context, m outbox.Message) error {
					if m.Seq == 300 {
						time.Sleep(time.Minute)
					}
					return nil
				}
				p.start("b")
				p.SetLink("a", "b", parleytest.Link{RoundTrip: 50 * time.Millisecond})
				p.put(500, 1<<10)
				time.Sleep(30 * time.Second)
				for _, seq := range []uint64{301, 400} {
					if _, err := p.out.Remove(t.Context(), outbox.ID{Node: "b", Seq: seq}); err != nil {
						t.Fatal(err)
					}
				}
				p.flush(498)
			})
		})
	}
}

// A concurrent Inbox detaches a slow handler from its worker goroutine. That must not cause any batch to be resent.
func TestOccasionallySlowHandlerCausesNoResend(t *testing.T) {
	onPair(t, func(t *testing.T, p *pair) {
		p.inbox.Concurrent = true
		p.work = func(_ context.Context, m outbox.Message) error {
			if m.Seq%100 == 0 {
				time.Sleep(30 * time.Millisecond)
			}
			return nil
		}
		_, traffic := p.deliver(parleytest.Link{RoundTrip: 50 * time.Millisecond, Rate: 20e6}, 1000, 2<<10)
		if duplicates := p.in.Stats().Duplicates; traffic > 1.05 || duplicates > 0 {
			t.Errorf("%d duplicates and %.2f times the bytes, want 0 and at most 1.05", duplicates, traffic)
		}
	})
}

func TestSlowHandlerOnLowBandwidthLinkCausesFewResends(t *testing.T) {
	testwait.Heavy(t)
	const count = 16
	for _, c := range []struct {
		takes   time.Duration
		every   uint64 // the handler is slow on every nth message
		repeats float64
	}{
		{300 * time.Millisecond, 10, 0},
		{900 * time.Millisecond, 10, 0},
		{300 * time.Millisecond, 1, 0},
		{900 * time.Millisecond, 1, 0},
		{1500 * time.Millisecond, 1, 3}, // the first batches go stale, and the rest are sent one at a time
	} {
		for _, concurrent := range []bool{false, true} {
			t.Run(fmt.Sprint(c.takes, " every ", c.every, " concurrent ", concurrent), func(t *testing.T) {
				onPair(t, func(t *testing.T, p *pair) {
					p.inbox.Concurrent = concurrent
					p.work = func(_ context.Context, m outbox.Message) error {
						if m.Seq%c.every == 0 {
							time.Sleep(c.takes)
						}
						return nil
					}
					link := parleytest.Link{RoundTrip: 100 * time.Millisecond, Rate: 2e6, Buffer: 2 * time.Second}
					if _, traffic := p.deliver(link, count, 64<<10); traffic*count > count+c.repeats+0.9 {
						t.Fail()
					}
				})
			})
		}
	}
}

func TestMessagesBeforeALongOneInItsBatchAreAcknowledged(t *testing.T) {
	onPair(t, func(t *testing.T, p *pair) {
		p.inbox.Concurrent = true
		p.work = func(_ context.Context, m outbox.Message) error {
			if m.Seq == 300 {
				time.Sleep(time.Minute)
			}
			return nil
		}
		p.start("b")
		p.SetLink("a", "b", parleytest.Link{RoundTrip: 50 * time.Millisecond})
		p.put(500, 1<<10)
		time.Sleep(30 * time.Second)
		if delivered := p.out.Stats().Delivered; delivered != 299 {
			t.Errorf("Delivered = %d, want 299", delivered)
		}
		p.flush(500)
	})
}

func TestSmallInboxSlowsAStreamingSender(t *testing.T) {
	testwait.Heavy(t)
	onPair(t, func(t *testing.T, p *pair) {
		p.inbox.MaxWaiting = 128 << 10
		p.work = func(context.Context, outbox.Message) error {
			time.Sleep(time.Millisecond)
			return nil
		}
		if _, traffic := p.deliver(parleytest.Link{RoundTrip: 50 * time.Millisecond}, 1500, 4<<10); traffic > 1.5 {
			t.Fail()
		}
	})
}

func TestKillsAmongStreamedBatchesLoseAndRepeatNoEffect(t *testing.T) {
	onPair(t, func(t *testing.T, p *pair) {
		const count = 3000
		p.work = func(context.Context, outbox.Message) error {
			time.Sleep(time.Millisecond / 2)
			return nil
		}
		p.SetLinks(parleytest.Link{RoundTrip: 30 * time.Millisecond, Rate: 20e6})
		p.put(count, 1<<10)
		p.start("b")
		random := testwait.Rand(t.Name())
		for round := range int64(6) {
			for until := 400*round + random.Int64N(400); p.handled.Load() < until; {
				time.Sleep(time.Millisecond)
			}
			name := []string{"a", "b"}[random.IntN(2)]
			p.Kill(name)
			p.start(name)
		}
		p.flush(count)
	})
}
