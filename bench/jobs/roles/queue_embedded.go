package roles

import (
	"context"
	"sync/atomic"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/bench/internal/rig"
)

// embeddedQueue is a group and the outbox of a node in this process.
type embeddedQueue struct {
	node   *parley.Node
	handle atomic.Pointer[func([]byte)] // nil while the node is not in the group
}

func startNode(config Config) *embeddedQueue {
	q := new(embeddedQueue)
	settings := parley.Config{Identity: config.Identity, DataDir: config.DataDir, Bind: config.Addr}
	if !config.IsSeed {
		mux := parley.NewMux()
		rig.Check(mux.Func(topic, q.serve))
		settings.Bind, settings.Seeds = "127.0.0.1:0", []string{config.Addr}
		settings.Handler = parley.Limit(config.Slots, mux)
		settings.Inbox.Concurrent = config.Slots > 1
	}
	q.node = rig.Must(parley.Start(settings))
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	rig.Check(q.node.Join(ctx))
	return q
}

func (q *embeddedQueue) serve(_ context.Context, m parley.Message) ([]byte, error) {
	handle := *q.handle.Load()
	handle(m.Body)
	return nil, nil
}

func (q *embeddedQueue) create() {}

func (q *embeddedQueue) put(body []byte) error {
	_, err := q.node.Outbox.Put(context.Background(), "@"+group, topic, body, parley.PutOptions{})
	return err
}

func (q *embeddedQueue) isEmpty() bool { return q.node.Outbox.Stats().Pending == 0 }

func (q *embeddedQueue) take(_, _ int, handle func([]byte)) {
	if q.handle.Load() != nil {
		return
	}
	q.handle.Store(&handle)
	rig.Check(q.node.Enter(group))
}

func (q *embeddedQueue) leave() {
	rig.Check(q.node.Exit(context.Background(), group))
	q.handle.Store(nil)
}
