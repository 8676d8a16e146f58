package sharedoutbox

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/internal/control/api"
)

func TestEachWatchSendsOneNotification(t *testing.T) {
	withFixture(t, func(_ context.Context, t *testing.T, f *fixture) {
		clients := new(scriptedServers)
		n := newNotifier(f, clients)
		want := func(when string, notifications, running int) {
			t.Helper()
			synctest.Wait()
			n.mu.Lock()
			defer n.mu.Unlock()
			if clients.requests != notifications || n.running != running || len(n.watches) > running {
				t.Errorf("%s: got %d notifications and %d watches, want %d and %d", when, clients.requests, n.running, notifications, running)
			}
		}
		for _, client := range []string{"a", "a", "b"} {
			n.watch(client, "job")
		}
		want("while the job waits", 0, 2)
		time.Sleep(time.Minute)
		want("once the watches have expired", 2, 0)

		n.running = maxWatches - 1
		n.watch("a", "job")
		n.watch("b", "job")
		want("at the limit", 2, maxWatches)
		close(f.finished)
		want("once the job has finished", 3, maxWatches-1)

		n.close()
		n.watch("a", "job")
		want("after Close", 3, maxWatches-1)
	})
}

func TestHostWatchesOnlyUnfinishedJobsOnRequest(t *testing.T) {
	for _, notify := range []bool{false, true} {
		for _, state := range []string{api.StateWaiting, api.StateDone} {
			withFixture(t, func(ctx context.Context, t *testing.T, f *fixture) {
				h := newHost(f, f, f)
				defer h.Close()
				_, _ = h.job(ctx, "web1", &request{Notify: notify}, api.Job{State: state})
				synctest.Wait()
				if got, want := len(h.notifier.watches) > 0, notify && state == api.StateWaiting; got != want {
					t.Errorf("notify %v, state %s: got a watch %v, want %v", notify, state, got, want)
				}
			})
		}
	}
}
