package outbox

import (
	"errors"
	"fmt"
	"time"

	"github.com/parley-mesh/parley/outbox/internal/delivery"
	"github.com/parley-mesh/parley/unicast"
)

// A worker can reject the current server of a shared outbox even though it accepted the previous leader. That is not
// the job's fault, so the job waits until the worker's configuration is fixed or another server takes over.

// countsAsFailure reports whether a rejection counts as a failed attempt when no other member accepts the job.
func (p *pool) countsAsFailure(cause error) bool {
	if !p.o.isShared() {
		return isPermanent(cause)
	}
	p.o.mu.Lock()
	defer p.o.mu.Unlock()
	if delivery.IsServerRejection(cause) {
		p.serverRejectedAt = time.Now()
		return false
	}
	// A member that recently rejected this server may be the only one whose policy allows the job.
	return isPermanent(cause) && time.Since(p.serverRejectedAt) > delivery.AttemptTimeout
}

func (o *Outbox) isRejectedServer(err error) bool {
	return err != nil && o.isShared() && (errors.Is(err, unicast.ErrForbidden) || delivery.IsServerRejection(err))
}

// canLeaveRejectingMember reports whether to stop waiting for a member that rejects this server's result queries. That
// is the case if the member has restarted, because it no longer runs the job. A job with Once still waits until it
// expires, because giving up would make it a dead letter.
func (t *task) canLeaveRejectingMember() bool {
	assigned, current := t.at.query.Instance, t.o.instanceOf(t.at.member)
	hasRestarted := assigned != 0 && current != 0 && current != assigned
	return hasRestarted && (!t.at.once || t.hasExpired())
}

func (t *task) describeRejectedQuery(err error) string {
	return fmt.Sprintf("%s has the job, but rejects the request of %s for its result: %s", t.at.member, t.o.name, rejectionOf(err))
}

func rejectionOf(err error) string {
	if failure, ok := errors.AsType[*unicast.Error](err); ok {
		err = failure.Err
	}
	return delivery.RejectionText(err)
}
