package outbox

import "time"

// spacing keeps apart the commits that no caller and no worker waits for. The changes of a stream of jobs then
// share commits, or go with those of new messages. After a quiet time nothing waits.
// It belongs to the goroutine that commits.
type spacing struct {
	most  time.Duration
	until time.Time
}

const (
	spacingFactor = 16 // times the length of a commit

	outboxSpacing = 3 * time.Millisecond // at most; a job can begin that much later
	inboxSpacing  = 8 * time.Millisecond // at most; only its end is reported later
)

// committed notes the end of a commit with such changes.
func (s *spacing) committed(begun time.Time) {
	now := time.Now()
	s.until = now.Add(min(spacingFactor*now.Sub(begun), s.most))
}

func (s *spacing) isOver() bool { return !time.Now().Before(s.until) }

// await waits until the next such commit is due, or for wake.
func (s *spacing) await(wake <-chan struct{}) {
	select {
	case <-wake:
	case <-time.After(time.Until(s.until)):
	}
}
