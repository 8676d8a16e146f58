package outbox

import (
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/limit/budget"
	"github.com/parley-mesh/parley/outbox/internal/delivery"
)

// timeFor returns the timeout for a small request that node may take up to d to answer.
func (o *Outbox) timeFor(node string, d time.Duration) time.Duration {
	const roundTrips = 5 // includes connection setup
	return d + roundTrips*o.mail.RoundTrip(node)
}

func (o *Outbox) maxReply() int {
	const kib = 1 << 10
	return o.mail.MaxReserved() / kib * kib
}

func (o *Outbox) maxResult() int { return min(o.cfg.MaxMessage, o.maxReply()-delivery.AnswerOverhead) }

type batchMemory struct {
	account *budget.Shared
	freed   await.Notifier
}

// take always succeeds for a small batch, so that large batches to slow receivers do not block probes or short
// messages.
func (m *batchMemory) take(bytes int) bool {
	if bytes > firstBytes {
		return m.account.Take(bytes)
	}
	m.account.Force(bytes)
	return true
}

func (m *batchMemory) give(bytes int) {
	m.account.Release(bytes)
	m.freed.Notify()
}
