package outbox

import "time"

// commitDelay keeps apart the commits that no caller and no worker waits for. The changes of a stream of jobs then
// share commits, or go with those of new messages. After a quiet time nothing waits.
// It belongs to the goroutine that commits.
type commitDelay struct {
	most  time.Duration
	until time.Time
}

const (
	commitDelayFactor = 16 // times the length of a commit

	outboxCommitDelay = 3 * time.Millisecond // at most; a job can begin that much later
	inboxCommitDelay  = 8 * time.Millisecond // at most; only its end is reported later
)

// committed notes the end of a commit with such changes.
func (d *commitDelay) committed(begun time.Time) {
	now := time.Now()
	d.until = now.Add(min(commitDelayFactor*now.Sub(begun), d.most))
}

func (d *commitDelay) isOver() bool { return !time.Now().Before(d.until) }

// await waits until the next such commit is due, or for wake.
func (d *commitDelay) await(wake <-chan struct{}) {
	select {
	case <-wake:
	case <-time.After(time.Until(d.until)):
	}
}
