package scenarios

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/internal/auth/pki"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/parleytest"
	"github.com/parley-mesh/parley/unicast"
)

// A ledger records the sender's result and the receiver's handling count for each message. Every tenth message is a
// Send, and the rest are pushes.
type ledger struct {
	delay time.Duration // time per handler call
	size  int           // body size; at least 16

	mu        sync.Mutex
	results   []error
	handled   []int
	lastPush  int
	reordered int
	slowest   time.Duration // longest time from when a message was due until it was handled
}

func (l *ledger) Handle(_ context.Context, m unicast.Message) ([]byte, error) {
	time.Sleep(l.delay)
	l.mu.Lock()
	defer l.mu.Unlock()
	i := int(binary.BigEndian.Uint64(m.Body))
	l.handled[i]++
	l.slowest = max(l.slowest, time.Since(time.Unix(0, int64(binary.BigEndian.Uint64(m.Body[8:])))))
	if i%10 != 0 {
		if i < l.lastPush {
			l.reordered++
		}
		l.lastPush = i
	}
	return nil, nil
}

// feed sends batch messages per tick. Each message's deadline is one second after it is due.
func (l *ledger) feed(mail *unicast.Messenger, node string, batch int, tick time.Duration) {
	var sends sync.WaitGroup
	defer sends.Wait()
	for i, begun := 0, time.Now(); i < len(l.results); i++ {
		due := begun.Add(time.Duration(i/batch) * tick)
		time.Sleep(time.Until(due))
		body := make([]byte, l.size)
		binary.BigEndian.PutUint64(body, uint64(i))
		binary.BigEndian.PutUint64(body[8:], uint64(due.UnixNano()))
		ctx, cancel := context.WithDeadline(context.Background(), due.Add(time.Second))
		if i%10 == 0 {
			sends.Go(func() { l.results[i] = mail.Send(ctx, node, "t", body); cancel() })
		} else {
			l.results[i] = mail.Push(ctx, node, "t", body)
			cancel()
		}
	}
}

// One service sends to ten nodes, at 100,000 messages per second in the long run. One node is partitioned, one
// restarts, and one is slow. Every result must be accurate, and the other nodes must be unaffected. The sender must
// count every lost push, except those already written to the broken connection.
func TestFaultyReceiversDoNotAffectOthers(t *testing.T) {
	testwait.Heavy(t)
	t.Run("short partition", func(t *testing.T) { tenReceivers(t, 6*time.Second) })
	t.Run("long partition", func(t *testing.T) { tenReceivers(t, longPartition) })
}

const (
	longPartition = 25 * time.Second // long enough for the node to be declared failed, which drops its queued pushes
	sendBuffer    = 256 << 10        // bytes that a simulated connection buffers during a partition
	frameHead     = 10               // minimum bytes before a body on the wire
)

// pushesLost returns how many pushes for node the sender has counted as lost.
func pushesLost(s unicast.Stats, node string) int {
	for _, p := range s.Peers {
		if p.Node == node {
			return int(p.PushesLost.ConnectionLost + p.PushesLost.NodeGone + p.PushesLost.Closed)
		}
	}
	return 0
}

func tenReceivers(t *testing.T, cut time.Duration) {
	synctest.Test(t, func(t *testing.T) {
		const ticks, tick = 150, 100 * time.Millisecond
		batch := testwait.Size(10, 1000)
		size := 16_000 / batch // overfills the send buffer in both short and long runs
		c, log := parleytest.New(t), slog.New(slog.DiscardHandler)
		// Without identities, the partitioned node's failure reports about the others would be accepted after the
		// partition heals.
		ca, err := pki.NewAuthority("test", pki.AuthorityConfig{})
		must(t, err)
		start := func(name string, h unicast.Handler) *parley.Node {
			return c.Start(parley.Config{Name: name, Identity: issue(t, ca, name), Logger: log, Handler: h})
		}
		mail := start("service", nil).Mail
		names := []string{"cut", "restarted", "slow", "a", "b", "c", "d", "e", "f", "g"}
		ledgers := make(map[string]*ledger)
		for _, name := range names {
			ledgers[name] = &ledger{size: size, results: make([]error, ticks*batch), handled: make([]int, ticks*batch)}
			start(name, ledgers[name])
		}
		ledgers["slow"].delay = 2 * tick / time.Duration(batch)
		c.Converge()
		var feeding sync.WaitGroup
		for name, l := range ledgers {
			feeding.Go(func() { l.feed(mail, name, batch, tick) })
		}
		time.Sleep(time.Second)
		c.Cut("cut")
		time.AfterFunc(cut, c.Heal)
		time.Sleep(time.Second)
		c.Kill("restarted")
		time.Sleep(time.Second)
		start("restarted", ledgers["restarted"])
		feeding.Wait()
		time.Sleep(ticks * tick)

		stats := mail.Stats()
		if stats.PushesQueued > 0 {
			t.Errorf("%d pushes are still queued", stats.PushesQueued)
		}
		for n, name := range names {
			l, tally := ledgers[name], make(map[string]int)
			l.mu.Lock()
			for i, err := range l.results {
				result := "nil"
				failure, failed := errors.AsType[*unicast.Error](err)
				if failed {
					result = failure.Outcome.String()
				}
				tally[fmt.Sprint(result, ", handled ", l.handled[i])]++
				untrue := l.handled[i] > 1 || err == nil && i%10 == 0 && l.handled[i] == 0 || failed && failure.Outcome == unicast.NotDelivered && l.handled[i] > 0
				if untrue || n >= 2 && (err != nil || l.handled[i] == 0) {
					t.Fatalf("message %d to %s: %v, handled %d times", i, name, err, l.handled[i])
				}
			}
			t.Logf("%s: %v, slowest %v", name, tally, l.slowest)
			missing, counted := tally["nil, handled 0"], pushesLost(stats, name)
			if written := sendBuffer / (frameHead + size); counted > missing || missing > counted+written {
				t.Errorf("%s: %d pushes are missing, %d counted as lost, at most %d written", name, missing, counted, written)
			}
			if name == "cut" && cut == longPartition && counted == 0 {
				t.Error("the long partition lost no queued push")
			}
			if l.reordered > 0 || n >= 3 && l.slowest > tick {
				t.Errorf("%s: %d pushes out of order, slowest %v", name, l.reordered, l.slowest)
			}
			l.mu.Unlock()
		}
	})
}
