package scenarios

import (
	"context"
	"fmt"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/parleytest"
	"github.com/parley-mesh/parley/unicast"
)

// A completionLog is a handler that records each message when it finishes. The body is a duration to sleep, "panic"
// or "exit".
type completionLog struct {
	mu    sync.Mutex
	ended []string
}

func (d *completionLog) Handle(ctx context.Context, m unicast.Message) ([]byte, error) {
	switch string(m.Body) {
	case "panic":
		panic("oh")
	case "exit":
		runtime.Goexit()
	}
	took, _ := time.ParseDuration(string(m.Body))
	select {
	case <-time.After(took):
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	d.ended = append(d.ended, m.Topic+" "+string(m.Body))
	return nil, nil
}

func (d *completionLog) read() []string {
	d.mu.Lock()
	defer d.mu.Unlock()
	return slices.Clone(d.ended)
}

func TestOrderByTopic(t *testing.T) {
	ways := map[string]func(ctx context.Context, from *parley.Node, topic, body string) error{
		"push": func(ctx context.Context, from *parley.Node, topic, body string) error {
			return from.Mail.Push(ctx, "b", topic, []byte(body))
		},
		"accepted": func(ctx context.Context, from *parley.Node, topic, body string) error {
			return from.Mail.Send(ctx, "b", topic, []byte(body), unicast.Accepted)
		},
		"broadcast": func(_ context.Context, from *parley.Node, topic, body string) error {
			defer time.Sleep(5 * time.Second) // gossip does not preserve order
			return from.Broadcast.BestEffort(topic, []byte(body))
		},
	}
	for way, send := range ways {
		for byTopic, want := range map[bool]string{
			false: "slow 1m, quick 2ms, slow 1ms, quick 1ms",
			true:  "quick 2ms, quick 1ms, slow 1m, slow 1ms",
		} {
			synctest.Test(t, func(t *testing.T) {
				c, d := parleytest.New(t), new(completionLog)
				a := c.Start(parley.Config{Name: "a"})
				c.Start(parley.Config{Name: "b", Handler: d, OrderByTopic: byTopic})
				for _, m := range []string{"slow 1m", "quick 2ms", "slow 1ms", "quick 1ms"} {
					topic, body, _ := strings.Cut(m, " ")
					if err := send(t.Context(), a, topic, body); err != nil {
						t.Fatal(err)
					}
				}
				time.Sleep(2 * time.Minute)
				if got := strings.Join(d.read(), ", "); got != want {
					t.Errorf("%s, by topic %v: handled %s, want %s", way, byTopic, got, want)
				}
			})
		}
	}
}

func TestTopicContinuesAfterPanic(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, d := parleytest.New(t), new(completionLog)
		a, b := c.Start(parley.Config{Name: "a"}), c.Start(parley.Config{Name: "b", Handler: d, OrderByTopic: true})
		for _, body := range []string{"panic", "exit", "1s"} {
			if err := a.Mail.Push(t.Context(), "b", "t", []byte(body)); err != nil {
				t.Fatal(err)
			}
		}
		time.Sleep(time.Minute)
		if got, dropped := d.read(), b.Mail.Stats().Peers[0].PushesDropped; len(got) != 1 || dropped.HandlerFailed != 2 {
			t.Errorf("handled %q and dropped %+v, want one handled and two handler failures", got, dropped)
		}
	})
}

func TestShutdownDrainsOrCountsTopicQueues(t *testing.T) {
	for grace, lost := range map[time.Duration]bool{time.Hour: false, 30 * time.Second: true} {
		synctest.Test(t, func(t *testing.T) {
			const pushes = 20
			c, d := parleytest.New(t), new(completionLog)
			a, b := c.Start(parley.Config{Name: "a"}), c.Start(parley.Config{Name: "b", Handler: d, OrderByTopic: true})
			for i := range pushes {
				if err := a.Mail.Push(t.Context(), "b", fmt.Sprint("t", i%2), []byte("10s")); err != nil {
					t.Fatal(err)
				}
			}
			time.Sleep(3 * time.Second)
			ctx, cancel := context.WithTimeout(t.Context(), grace)
			defer cancel()
			err := b.Shutdown(ctx)
			left := pushes - len(d.read())
			if (left > 0) != lost || (err != nil) != lost || lost && !strings.Contains(err.Error(), fmt.Sprint(left, " received pushes")) {
				t.Errorf("with a grace of %v, %d are left, and the error is %v", grace, left, err)
			}
		})
	}
}
