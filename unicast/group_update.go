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
	if !slices.Equal(j.Members, q.names) {
		now := time.Now()
		q.names, q.news = slices.Clone(j.Members), nil
		q.refresh(now)
		q.schedule(now)
	}
}
