package pubsub_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/unicast"
)

// A subscriber admits 65,536 publishers that are not in its member list, and at most four instances per name.
func TestCollectorAdmitsFleetAndReportsItsLimit(t *testing.T) {
	simulate(t, func(w *world) {
		nodes, _, _ := w.withoutGossip(1)
		collector := nodes[0]
		for id := range uint64(5) {
			if err := collector.Register("restless", 2+id); errors.Is(err, unicast.ErrBusy) != (id == 4) {
				w.Errorf("unlisted instance %d of one name: got %v, want ErrBusy only for instance 4", id, err)
			}
		}
		for i := range 65536 - 4 {
			w.must(collector.Register(fmt.Sprint("dev-", i), 2))
		}
		if err := collector.Register("one-more", 2); !errors.Is(err, unicast.ErrBusy) || !strings.Contains(err.Error(), "limit of 65536") {
			w.Errorf("Register beyond the limit = %v, want ErrBusy that mentions the limit", err)
		}
	})
}
