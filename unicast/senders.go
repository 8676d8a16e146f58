package unicast

import (
	"errors"
	"log/slog"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/unicast/internal/peer"
)

// watchSenders wakes cancelOrphans, because a handler is about to run.
func (m *Messenger) watchSenders() {
	if !m.watching.Load() && m.watching.CompareAndSwap(false, true) {
		select {
		case m.watch <- struct{}{}:
		default:
		}
	}
}

// cancelOrphans ends the handlers whose sender has failed or restarted. It checks once a second
// while handlers run, until the Messenger is closed.
func (m *Messenger) cancelOrphans() {
	for {
		m.watching.Store(false)
		gone, busy := m.seen.StopOrphans(m.listedInstance)
		for _, from := range gone {
			m.quiet.Info("cancelling handlers whose sender is gone", slog.String("peer", from))
		}
		if busy {
			m.watching.Store(true)
		} else {
			select {
			case <-m.watch:
				m.seen.StopOrphans(m.listedInstance) // confirms the sender before it can restart
			case <-m.ctx.Done():
			}
		}
		if !await.Sleep(m.ctx, time.Second) {
			return
		}
	}
}

// listedInstance returns the instance of node that the Directory knows, or 0.
func (m *Messenger) listedInstance(node string) (instance uint64, failed bool) {
	ep, err := m.dir.Lookup(node, ServiceRep)
	if about := interface{ NodeInstance() uint64 }(nil); errors.As(err, &about) {
		ep.Instance = about.NodeInstance()
	}
	return ep.Instance, peer.NodeFailed(err)
}
