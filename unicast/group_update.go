package unicast

import (
	"slices"
	"time"

	"github.com/parley-mesh/parley/codec"
)

// UpdateMembers gives j.Members, which is not empty, to the waiting jobs with the group and topics of j.
// It is for Parley's own packages.
func (m *Messenger) UpdateMembers(j Job) {
	q := m.groups.queue(queueKey{group: j.Group, topic: j.Topic, kind: codec.KindRequest, reserved: j.Reserved, unlisted: true})
	defer q.calls.Add(-1)
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.setNames(&j) {
		now := time.Now()
		q.refresh(now)
		q.schedule(now)
	}
}

// setNames adopts j.Members unless newer ones are known, and reports whether that is a change. q.mu is held.
func (q *jobQueue) setNames(j *Job) bool {
	if j.Revision < q.namesOf {
		return false
	}
	q.namesOf = j.Revision
	if slices.Equal(j.Members, q.names) {
		return false
	}
	q.names, q.news = slices.Clone(j.Members), nil
	return true
}
