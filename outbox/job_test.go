package outbox_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley/outbox"
	"github.com/parley-mesh/parley/unicast"
)

// toBoth runs a test for a message to the node w1, and for one to its group.
func toBoth(t *testing.T, test func(t *testing.T, f *farm, to string)) {
	for _, to := range []string{"w1", "@workers"} {
		t.Run(to, func(t *testing.T) {
			t.Parallel()
			onFarm(t, func(t *testing.T, f *farm) { test(t, f, to) })
		})
	}
}

func TestNeverMakesADeadLetterAtOnce(t *testing.T) {
	toBoth(t, func(t *testing.T, f *farm, to string) {
		f.worker("w1", 1, func(_ context.Context, m unicast.Message) error {
			switch body := string(m.Body); {
			case body == "bad":
				return fmt.Errorf("no such order: %w", outbox.ErrNever)
			case len(f.ran(body)) == 1:
				return errors.New("[never] is only what this text says")
			}
			return nil
		})
		bad := f.put(to, "job", "bad", outbox.Options{})
		f.put(to, "job", "good", outbox.Options{})
		f.flush(time.Second)
		if e := f.show(bad); e.Reason != outbox.Failed || len(f.ran("bad")) != 1 || !strings.Contains(e.Text, "no such order") {
			t.Errorf("after %d runs: %+v", len(f.ran("bad")), e)
		}
		if s := f.front.Stats(); s.Delivered != 1 {
			t.Errorf("%+v", s)
		}
	})
}
