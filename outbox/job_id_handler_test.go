package outbox_test

import (
	"context"
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/outbox"
	"github.com/parley-mesh/parley/unicast"
)

func TestHandlerSeesTheJobID(t *testing.T) {
	toBoth(t, func(t *testing.T, f *farm, to string) {
		seen := make(chan outbox.ID, 10)
		f.worker("w1", 1, func(ctx context.Context, m unicast.Message) error {
			seen <- parley.JobID(ctx)
			if len(f.ran(string(m.Body))) == 1 {
				return outbox.NotNowFor(time.Second) // this moves a group's job to another position in its queue
			}
			return nil
		})
		for name, opts := range map[string]outbox.Options{
			"plain":    {},
			"result":   {Result: true},
			"attempts": {Attempts: 3},
			"delayed":  {At: time.Now().Add(time.Minute)},
		} {
			id := f.put(to, "job", name, opts)
			if first, second := <-seen, <-seen; first != id || second != id {
				t.Errorf("%s: Put returned %v, and the handler saw %v and %v", name, id, first, second)
			}
		}
	})
}
