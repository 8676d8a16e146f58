package replica

import (
	"slices"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/await"
)

// keepFencing repeatedly sends the current generation to a server from before a recovery, which could return with its
// outdated files at any time. Failed polls count toward the alerts for failed messages. keepFencing therefore skips a
// node that is down, and backs off while the node runs no outbox server.
func (s *Server) keepFencing(name string) {
	var instance uint64
	var firstSeen, nextPoll time.Time
	for await.Sleep(s.ctx, pollInterval) {
		member, ok := s.cfg.Cluster.Member(name)
		if !ok || member.Status != cluster.Alive {
			continue
		}
		if member.Instance != instance {
			instance, firstSeen, nextPoll = member.Instance, time.Now(), time.Time{}
		}
		self := s.report()
		// Current servers learn the generation from the regular polls.
		if time.Now().Before(nextPoll) || slices.Contains(self.names(), name) {
			continue
		}
		if _, err := s.poll(s.ctx, name, pollRequest{Lineage: self.Lineage}); isDeclined(err) {
			nextPoll = time.Now().Add(time.Since(firstSeen))
		}
	}
}
