package outbox

import "time"

// crashState records the worker crashes that a group job was involved in, and determines how its next attempt runs.
// Each crash advances it by one step. It is reset to noCrash when a handler reports an outcome.
type crashState uint8

const (
	noCrash crashState = iota

	// crashedOnce runs as an ordinary job, because most crashes are not caused by any job.
	crashedOnce

	// isolated runs alone in its worker for up to delivery.IsolationLimit, so that a crash can be attributed to it.
	isolated

	// isolatedToEnd runs alone without a time limit, because its worker crashed after the limit.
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

// maxFreeStarts is the number of free starts after which a graceful shutdown is treated like a crash. Otherwise a job
// that makes its workers shut down, for example by failing their health checks, would be retried forever.
const maxFreeStarts = 20

func (a *assignment) noteShutdown(at *attempt) {
	if a.freeStarts >= maxFreeStarts {
		a.noteCrash(at)
		return
	}
	a.freeStarts++
}
