package outbox_test

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/parley-mesh/parley/outbox"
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
