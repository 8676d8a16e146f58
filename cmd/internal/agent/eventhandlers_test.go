package agent

import (
	"context"
	"errors"
	"iter"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/handler/eventhandler"
	"github.com/parley-mesh/parley/internal/control/api"
)

// quietCluster is an eventhandler.Source with one member and no events.
type quietCluster struct{}

func (quietCluster) AwaitJoin(context.Context) error { return nil }

func (quietCluster) Members(context.Context) ([]api.Member, error) {
	return []api.Member{{Name: "node1", Status: "alive"}}, nil
}

func (quietCluster) Events(ctx context.Context) iter.Seq2[api.Event, error] {
	return func(func(api.Event, error) bool) { <-ctx.Done() }
}

func TestEventHandlerThatFailsAndThenHangs(t *testing.T) {
	for name, c := range map[string]struct {
		timeout time.Duration
		isHung  bool
	}{
		"without a timeout":           {0, true},
		"a timeout will stop the run": {time.Hour, false},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				h := &eventHandler{spec: eventhandler.Spec{Timeout: c.timeout}}
				h.Handler = eventhandler.New(eventhandler.Config{Timeout: c.timeout, Failed: func(error, time.Duration) {}})
				set := eventHandlerSet{current: []*eventHandler{h}}
				go h.Serve(t.Context(), quietCluster{}, func(ctx context.Context, _ []byte) error {
					if h.State().FailedInARow >= 2 {
						<-ctx.Done()
					}
					return errors.New("no disk")
				})

				time.Sleep(time.Minute)
				if got := set.failing(); len(got) != 1 || got[0].FailedInARow != 2 || got[0].Running != 0 {
					t.Errorf("before the default timeout: got %+v, want one handler with 2 failures and no hung run", got)
				}
				time.Sleep(eventhandler.DefaultTimeout)
				if got := set.failing(); len(got) != 1 || (got[0].Running == 1) != c.isHung {
					t.Errorf("after the default timeout: got %+v, want one handler with hung = %v", got, c.isHung)
				}
			})
		})
	}
}
