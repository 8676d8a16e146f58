package outbox_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/parley-mesh/parley/outbox"
	"github.com/parley-mesh/parley/unicast"
)

func TestGroupResultsWaitForSpace(t *testing.T) {
	onFarm(t, func(t *testing.T, f *farm) {
		const limit = 3000
		f.restartFront(outbox.Config{MaxResultBytes: limit})
		var ids []outbox.ID
		for i := range 100 {
			ids = append(ids, f.put("@workers", "job", fmt.Sprint(i), outbox.Options{Result: true, Once: true}))
		}
		f.worker("w1", 8, takes(time.Second))
		time.Sleep(2 * time.Minute)
		if s := f.front.Stats(); s.ResultBytes > limit || len(f.ran("")) > 50 {
			t.Errorf("stats = %+v after %d runs, want ResultBytes within the limit, and jobs that have not started", s, len(f.ran("")))
		}
		if _, err := f.front.Put(t.Context(), "@workers", "job", nil, outbox.Options{Result: true}); !errors.As(err, new(*outbox.FullError)) {
			t.Errorf("Put = %v, want a FullError", err)
		}
		for i, id := range ids {
			if j := f.wait(id); string(j.Result) != fmt.Sprint("w1: ", i) {
				t.Fatalf("got %+v, want the result of job %d", j, i)
			}
		}
	})
}

func TestAwaitedJobPassesUnreadResults(t *testing.T) {
	for _, first := range []string{"slow", "delayed", "retried"} {
		t.Run(first, func(t *testing.T) {
			onFarm(t, func(t *testing.T, f *farm) {
				f.restartFront(outbox.Config{MaxResultBytes: 3000})
				opts := outbox.Options{Result: true}
				if first == "delayed" {
					opts.At = time.Now().Add(20 * time.Second)
				}
				ids := []outbox.ID{f.put("@workers", "job", first, opts)}
				for i := range 40 {
					ids = append(ids, f.put("@workers", "job", fmt.Sprint(i), outbox.Options{Result: true}))
				}
				f.worker("w1", 4, func(ctx context.Context, m unicast.Message) error {
					switch body := string(m.Body); {
					case body == "slow":
						return takes(20*time.Second)(ctx, m)
					case first == "retried" && len(f.ran(body)) == 1, body == "retried" && len(f.ran(body)) < 8:
						return errors.New("failed")
					}
					return takes(time.Second)(ctx, m)
				})
				time.Sleep(30 * time.Second)
				ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
				defer cancel()
				for _, id := range ids {
					if j, err := f.front.Wait(ctx, id); j.Result == nil {
						t.Fatalf("Wait = %+v, %v, want a result", j, err)
					}
				}
			})
		})
	}
}
