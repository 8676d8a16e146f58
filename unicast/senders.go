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
	select {
	case m.watch <- struct{}{}:
	default:
	}
}

// cancelOrphans ends the handlers whose sender has failed or restarted, until the Messenger is closed.
// It checks once a second while handlers run. The first check is at once, and confirms the sender before it can restart.
func (m *Messenger) cancelOrphans() {
	for {
		select {
		case <-m.watch:
		case <-m.ctx.Done():
			return
		}
		gone, busy := m.seen.StopOrphans(m.listedInstance)
		for _, from := range gone {
			m.quiet.Info("cancelling handlers whose sender is gone", slog.String("peer", from))
		}
		if busy {
			// Handlers still run, so another check follows even if no new one begins.
			m.watchSenders()
		}
		await.Sleep(m.ctx, time.Second)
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
