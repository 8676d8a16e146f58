package outbox_test

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley/outbox"
	"github.com/parley-mesh/parley/unicast"
)

func TestOnlyResultsThatOutgrowTheirJobsWaitForDiskSpace(t *testing.T) {
	for name, c := range map[string]struct {
		body, result int
		want         outbox.JobState
	}{
		"tiny result of a tiny job":   {1, 2, outbox.JobDone},
		"small result of a tiny job":  {1, 900, outbox.JobWaiting},
		"large result of a large job": {50_000, 50_000, outbox.JobDone},
	} {
		t.Run(name, func(t *testing.T) {
			onServers(t, func(_ *testing.T, s *servers) {
				id := s.store(strings.Repeat("x", c.body), outbox.Options{Result: true})
				s.log.DisksAreFull.Store(true)
				cfg := s.config("w1")
				cfg.Handler = unicast.HandlerFunc(func(context.Context, unicast.Message) ([]byte, error) { return make([]byte, c.result), nil })
				s.enter(cfg)
				s.expectAfter(time.Minute, id, c.want)
				s.log.DisksAreFull.Store(false)
				s.expectAfter(time.Minute, id, outbox.JobDone)
			})
		})
	}
}
