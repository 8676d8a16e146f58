package outbox

import "time"

// spacing keeps apart the commits that no caller and no worker waits for. The changes of a stream of jobs then
// share commits, or go with those of new messages. After a quiet time nothing waits.
// It belongs to the goroutine that commits.
type spacing struct{ until time.Time }

const (
	spacingFactor = 8 // times the length of a commit
	maxSpacing    = 3 * time.Millisecond
)

// committed notes the end of a commit with such changes.
func (s *spacing) committed(begun time.Time) {
	now := time.Now()
	s.until = now.Add(min(spacingFactor*now.Sub(begun), maxSpacing))
}

func (s *spacing) isOver() bool { return !time.Now().Before(s.until) }

// await waits until the next such commit is due, or for wake.
func (s *spacing) await(wake <-chan struct{}) {
	select {
	case <-wake:
	case <-time.After(time.Until(s.until)):
	}
}
