package sharedoutbox

import (
	"context"
	"sync"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/control/api"
)

// A waiting client polls in case a notification is lost, as when the host restarts.
const (
	minPollInterval = 250 * time.Millisecond
	maxPollInterval = 5 * time.Second
)

// awaitJob waits until a job has finished. At the deadline of ctx it returns the latest state, unless the host has
// stopped responding.
func (c *Client) awaitJob(ctx context.Context, call api.JobCall) (api.Job, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(c.running, cancel)()
	waiters := c.waiters.add(call.ID)
	defer c.waiters.remove(call.ID)

	var latest api.Job
	poll := await.Backoff{Min: minPollInterval, Max: maxPollInterval}
	for {
		changed, asked := waiters.changed.Next(), time.Now()
		req := jobRequest(call)
		req.Notify = true
		job, err := c.job(ctx, req)
		switch {
		case err == nil && job.HasFinished():
			return job, nil
		case c.running.Err() != nil:
			return api.Job{}, api.Stopping("", err)
		case err == nil:
			latest = job
		case latest.ID != "" && hasExpired(ctx) && time.Since(asked) < c.responseTime():
			return latest, nil
		default:
			return api.Job{}, err
		}
		select {
		case <-changed:
		case <-time.After(poll.Next()):
		case <-ctx.Done():
		}
		if hasExpired(ctx) {
			return latest, nil
		}
	}
}

func hasExpired(ctx context.Context) bool { return ctx.Err() == context.DeadlineExceeded }

func (c *Client) onJobChanged(_ context.Context, from string, id []byte) ([]byte, error) {
	if c.finder.isServer(from) {
		c.waiters.wake(string(id))
	}
	return nil, nil
}

// waiters tracks the calls that are waiting for jobs. It has no limit, because the agent limits concurrent calls.
type waiters struct {
	mu    sync.Mutex
	byJob map[string]*jobWaiters
}

type jobWaiters struct {
	count   int
	changed await.Notifier
}

func (w *waiters) add(id string) *jobWaiters {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.byJob[id] == nil {
		w.byJob[id] = new(jobWaiters)
	}
	w.byJob[id].count++
	return w.byJob[id]
}

func (w *waiters) remove(id string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.byJob[id].count--
	if w.byJob[id].count == 0 {
		delete(w.byJob, id)
	}
}

func (w *waiters) wake(id string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if job := w.byJob[id]; job != nil {
		job.changed.Notify()
	}
}
