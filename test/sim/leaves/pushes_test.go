//go:build integration

package leaves

import (
	"context"
	"encoding/binary"
	"fmt"
	"net/netip"
	"regexp"
	"sync/atomic"
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/internal/testutil/simnet"
	"github.com/parley-mesh/parley/unicast"
)

// A counter is a slow handler that checks that numbered pushes arrive in order and without duplicates.
type counter struct {
	t             *testing.T
	takes         time.Duration
	handled, last atomic.Uint64
}

func (c *counter) install(cfg *parley.Config) { cfg.Handler = c }

func (c *counter) Handle(_ context.Context, m unicast.Message) ([]byte, error) {
	time.Sleep(c.takes)
	number := binary.BigEndian.Uint64(m.Body)
	if last := c.last.Swap(number); number <= last {
		c.t.Errorf("push %d came after %d", number, last)
	}
	c.handled.Add(1)
	return nil, nil
}

func pushNumbers(t *testing.T, from, to *node, first, last uint64, size int) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	body := make([]byte, size)
	for number := first; number <= last; number++ {
		binary.BigEndian.PutUint64(body, number)
		must(t, from.Mail.Push(ctx, to.Name(), "numbers", body))
	}
}

// stop shuts a node down as SIGTERM does an agent.
func (n *node) stop() error {
	ctx, cancel := context.WithTimeout(context.Background(), 8*time.Second)
	defer cancel()
	defer n.process.Kill()
	return n.Shutdown(ctx)
}

func (w *world) separate(a, b *node) (heal func()) {
	x, y := a.process.Addr(), b.process.Addr()
	return w.net.Add(simnet.Fault{Hits: func(a, b netip.Addr) bool { return a == x && b == y || a == y && b == x }, Cut: true})
}

// The backlog takes much longer to handle than the grace period of the nodes that forward it.
func TestPushesSurviveARollingRestart(t *testing.T) {
	const count = 150
	for _, through := range []string{"homes", "relays"} {
		for _, end := range []string{"stop", "crash"} {
			t.Run(through+" "+end, func(t *testing.T) {
				simulate(t, func(t *testing.T, w *world) {
					hubs, c := w.members(2), &counter{t: t, takes: 500 * time.Millisecond}
					from, to := w.start("from", through == "homes"), w.start("to", through == "homes", c.install)
					w.settle()
					w.separate(from, to)
					pushNumbers(t, from, to, 1, count, 40<<10)
					for i, hub := range hubs {
						if end == "stop" {
							must(t, hub.stop())
						}
						hub.process.Kill()
						hubs[i] = w.member(hub.Name(), func(cfg *parley.Config) { cfg.Seeds = []string{hubs[1-i].Addr()} })
						w.settle()
					}
					if c.handled.Load() == count {
						t.Fatal("the backlog was handled before the restarts finished")
					}
					w.until("the last is handled", func() bool { return c.last.Load() == count })
					if s := to.Mail.Stats().Push; c.handled.Load() != count || s.Missing+s.Overtaken > 0 {
						t.Errorf("%d of %d pushes were handled, want all and none missing: %+v", c.handled.Load(), count, s)
					}
				})
			})
		}
	}
}

// A sender that shuts down must wait for confirmations, because the home may stop next and no node could then resend
// its buffered pushes.
func TestStoppingSenderAwaitsConfirmations(t *testing.T) {
	const count = 150
	for _, takes := range []time.Duration{20 * time.Millisecond, time.Second} {
		simulate(t, func(t *testing.T, w *world) {
			w.members(2)
			c := &counter{t: t, takes: takes}
			from, to := w.leaf("from"), w.leaf("to", c.install)
			w.settle()
			pushNumbers(t, from, to, 1, count, 4<<10)
			err := from.stop()
			left := count - int(c.handled.Load())
			if takes < time.Second {
				if err != nil || left > 0 {
					t.Errorf("%d pushes were not handled after the shutdown, want 0: %v", left, err)
				}
				return
			}
			// The receiver may have handled a few more pushes since its last confirmation.
			var unconfirmed int
			_, _ = fmt.Sscanf(regexp.MustCompile(`\d+ pushes not confirmed`).FindString(fmt.Sprint(err)), "%d", &unconfirmed)
			if unconfirmed < left || unconfirmed > left+3 {
				t.Errorf("%d pushes were not handled; want about that many reported as not confirmed, got: %v", left, err)
			}
		})
	}
}

// The receiver cannot count the pushes that were buffered in a dead home, so the sender must report them.
func TestSenderLogsUnconfirmedPushesToADepartedNode(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.members(2)
		c := &counter{t: t}
		from, to := w.leaf("from"), w.leaf("to", c.install)
		w.settle()
		pushNumbers(t, from, to, 1, 5, 40<<10)
		time.Sleep(5 * time.Second)
		w.cut(w.busiestHome())
		pushNumbers(t, from, to, 6, 12, 8)
		_ = to.stop() // may report an unfinished connection
		w.until("the sender warns", func() bool {
			return regexp.MustCompile(`not confirmed.* messages=7 `).MatchString(from.log.String())
		})
	})
}

func TestReceiverCountsMissingPushes(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		c := &counter{t: t}
		from, to := w.member("from"), w.member("to", c.install)
		w.settle()
		pushNumbers(t, from, to, 1, 100, 8)
		time.Sleep(time.Second)
		heal := w.separate(from, to)
		pushNumbers(t, from, to, 101, 137, 8)
		time.Sleep(2 * time.Minute)
		heal()
		w.settle()
		pushNumbers(t, from, to, 138, 140, 8)
		w.until("the last is handled", func() bool { return c.last.Load() == 140 })
		if s := to.Mail.Stats().Push; s.Handled != 103 || s.Missing != 37 || s.Overtaken != 0 {
			t.Errorf("want 103 handled and 37 missing: %+v", s)
		}
	})
}

func TestPushesOfADeadInstanceDoNotOvertake(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		c := &counter{t: t}
		to, from := w.member("to", c.install), w.member("from")
		w.settle()
		pushNumbers(t, from, to, 1, 1, 8)
		time.Sleep(time.Second)
		old := from.process.Addr()
		w.net.Add(simnet.Fault{Hits: func(a, _ netip.Addr) bool { return a == old }, Latency: 20 * time.Second})
		pushNumbers(t, from, to, 2, 3, 8)
		time.Sleep(time.Second)
		from.process.Kill()
		pushNumbers(t, w.member("from"), to, 4, 4, 8)
		time.Sleep(time.Minute)
		if s := to.Mail.Stats().Push; s.Handled != 2 || s.Overtaken != 2 {
			t.Errorf("want 2 handled and 2 overtaken: %+v", s)
		}
	})
}
