package sharedoutbox

import (
	"context"
	"sync"
	"time"

	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/protocol"
)

const (
	maxWatches = 16384       // beyond this, clients rely on polling
	watchTime  = time.Minute // when a watch expires, the client is notified and may renew it
)

type notifier struct {
	store     Store
	transport Transport

	ctx    context.Context
	cancel context.CancelFunc
	tasks  sync.WaitGroup

	mu      sync.Mutex
	watches map[watch]bool
	running int // goroutines, including those that are sending their notification
}

type watch struct{ client, job string }

func newNotifier(store Store, transport Transport) *notifier {
	n := &notifier{store: store, transport: transport, watches: make(map[watch]bool)}
	n.ctx, n.cancel = context.WithCancel(context.Background())
	return n
}

func (n *notifier) watch(client, job string) {
	w := watch{client, job}
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.watches[w] || n.running == maxWatches || n.ctx.Err() != nil {
		return
	}
	n.watches[w] = true
	n.running++
	n.tasks.Go(func() {
		if n.await(w) == nil {
			n.notify(w)
		}
		n.mu.Lock()
		defer n.mu.Unlock()
		n.running--
	})
}

func (n *notifier) await(w watch) error {
	ctx, cancel := context.WithTimeout(n.ctx, watchTime)
	defer cancel()
	_, err := n.store.Job(ctx, api.JobCall{ID: w.job, Wait: true})
	n.mu.Lock()
	defer n.mu.Unlock()
	delete(n.watches, w)
	return err
}

func (n *notifier) notify(w watch) {
	ctx, cancel := context.WithTimeout(n.ctx, maxPollInterval) // by then, the client has polled
	defer cancel()
	_, _ = n.transport.RequestReserved(ctx, w.client, protocol.TopicJobChanged, []byte(w.job))
}

func (n *notifier) close() {
	n.mu.Lock()
	n.cancel()
	n.mu.Unlock()
	n.tasks.Wait()
}
