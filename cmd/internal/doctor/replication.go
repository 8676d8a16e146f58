package doctor

import (
	"cmp"
	"slices"
	"strings"

	"github.com/parley-mesh/parley/internal/monitor/replication"
)

// replication returns n's view of the replicated outbox. It is nil unless n has reported as a server. n may be nil.
func (n *node) replication() *replication.Status {
	if n == nil || n.Report == nil {
		return nil
	}
	return n.Report.Replication
}

// ownReplica returns what n reports about itself as a server, or the zero value. n may be nil.
func (n *node) ownReplica() replication.Server {
	if s := n.replication(); s != nil {
		return s.Server(n.Name)
	}
	return replication.Server{}
}

func (n *node) isLeader() bool { return n.replication() != nil && n.replication().Leader == n.Name }

// isSingleHost reports whether n hosts a shared outbox that is not replicated. n may be nil.
func (n *node) isSingleHost() bool {
	return n != nil && n.Report != nil && n.replication() == nil && n.outboxAt() == n.Name
}

func isList(outboxAt string) bool { return strings.Contains(outboxAt, ",") }

func hasReplication(e *evidence) bool {
	for n := range e.reporters {
		if isList(n.outboxAt()) || n.replication() != nil {
			return true
		}
	}
	return false
}

func hasLeader(e *evidence) bool {
	s := e.bestServer().replication()
	return s != nil && s.Leader != ""
}

// bestServer returns the server with the most reliable view of the outbox, or nil if no server has reported.
func (e *evidence) bestServer() *node {
	servers := slices.DeleteFunc(slices.Clone(e.nodes), func(n *node) bool { return n.replication() == nil })
	if len(servers) == 0 {
		return nil
	}
	distanceToLeader := func(n *node) int { return slices.Index([]bool{n.isLeader(), n.replication().Leader != "", true}, true) }
	return slices.MinFunc(servers, func(a, b *node) int {
		return cmp.Or(
			cmp.Compare(distanceToLeader(a), distanceToLeader(b)),
			cmp.Compare(b.replication().Term, a.replication().Term),
			cmp.Compare(len(voters(b.replication())), len(voters(a.replication()))))
	})
}

func serverNames(servers []replication.Server) (all []string) {
	for _, s := range servers {
		all = append(all, s.Name)
	}
	return all
}

func voters(s *replication.Status) []string {
	return serverNames(slices.DeleteFunc(slices.Clone(s.Servers), func(s replication.Server) bool { return !s.Votes() }))
}

func isMissing(s replication.Server) bool { return s.State == replication.Missing }
