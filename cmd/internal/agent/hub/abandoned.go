package hub

import (
	"cmp"
	"errors"
	"fmt"
	"time"

	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/limit/timeout"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/unicast"
)

// This file tracks abandoned jobs: stored jobs whose handlers were told to stop and have not returned. A retry must not
// go to the same listener, or one hung job would eventually occupy all of its slots.

var errStillRunning = errors.New("an earlier attempt timed out and is still running; restart its worker if it does not finish")

// lineage returns an ID that is the same for all attempts of a stored job. For a group job, that includes retries of
// its dead letter.
func (m *message) lineage() string {
	if m.Group == "" {
		return m.ID
	}
	return protocol.JobLineage(m.ID)
}

func (l *listener) noteAbandoned(d *delivery) {
	if d.msg.Kind == api.KindOutbox {
		d.chargedAt = time.Now()
		l.abandoned[d.msg.lineage()] = d
	}
}

func (l *listener) forgetAbandoned(d *delivery) {
	if d.stopped != nil && l.abandoned[d.msg.lineage()] == d {
		delete(l.abandoned, d.msg.lineage())
	}
}

// retryOfAbandoned reports whether m, which has found no free listener, must be rejected because a listener is still
// running an earlier attempt. If so, r is the rejection.
//
// The job goes back to its sender, which records the reason and tries other members. If the job hangs in every local
// listener that could take it, one rejection per timeout period counts as an attempt, so that the job does not wait
// forever.
func retryOfAbandoned(a *audience, m *message) (r result, hangs bool) {
	if m.Kind != api.KindOutbox {
		return result{}, false
	}
	job := m.lineage()
	l := a.find(func(l *listener) bool { return l.isServingHandler() && l.abandoned[job] != nil })
	if l == nil {
		return result{}, false
	}
	hasAlternative := a.find(func(l *listener) bool { return l.isServingHandler() && l.abandoned[job] == nil }) != nil
	if hasAlternative && !m.canGoElsewhere() {
		return result{}, false // m can wait in the other listener's queue
	}
	d := l.abandoned[job]
	if hasAlternative || time.Since(d.chargedAt) < cmp.Or(l.answerLimit(), timeout.Default)+stopTimeout {
		return result{err: errStillRunning}, true
	}
	d.chargedAt = time.Now()
	return result{err: fmt.Errorf("%w: %w", unicast.ErrNoResult, errStillRunning), attempted: true}, true
}
