package outbox

import "time"

// crashState records the worker crashes that a group job was involved in, and determines how its next attempt runs.
// Each crash advances it by one step. It is reset to noCrash when a handler reports an outcome.
type crashState uint8

const (
	noCrash crashState = iota

	// crashedOnce means that the job still runs normally, because most crashes are not caused by any job.
	crashedOnce

	// isolated means that the job runs alone in its worker for up to delivery.IsolationLimit, so that a crash can be
	// attributed to it.
	isolated

	// isolatedToEnd means that the job runs alone until it finishes, because its worker crashed after that limit.
	isolatedToEnd
)

func (s crashState) needsIsolation() bool { return s >= isolated }

// noteCrash records that the worker crashed during an attempt. The crash counts as a failure only if the job was
// certainly running alone.
func (a *assignment) noteCrash(at *attempt) {
	if a.crashes == isolatedToEnd || a.crashes == isolated && time.Now().Before(at.aloneUntil) {
		a.failures++
		return
	}
	a.crashes++
	a.freeStarts++
}

// maxFreeStarts is the value of assignment.freeStarts at which a graceful shutdown starts to count as a crash.
// Otherwise a job that makes its workers shut down, for example by failing their health checks, would be retried
// forever.
const maxFreeStarts = 20

func (a *assignment) noteShutdown(at *attempt) {
	if a.freeStarts >= maxFreeStarts {
		a.noteCrash(at)
		return
	}
	a.freeStarts++
}
