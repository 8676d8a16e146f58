package replica

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"github.com/parley-mesh/parley/cmd/internal/replicated/raftstore"
)

// participate runs Raft on store until the server closes or has to replace its files. It closes store.
func (s *Server) participate(store *raftstore.Store) error {
	next, err := s.vote(store)
	store.Close()
	s.setPosition(store.Stats().Position)
	s.setLocal(localState{})
	if next != nil {
		return next()
	}
	return err
}

// vote is the main loop of a server with usable files. If next is not nil, the caller must run it after closing the
// store.
func (s *Server) vote(store *raftstore.Store) (next func() error, err error) {
	found := store.Stats()
	if found.Node != s.name {
		return func() error { return s.rejoin(fmt.Errorf("its files were copied from the node %s", found.Node)) }, nil
	}
	local := localState{store: store, run: rand.Uint64()}
	s.setLocal(local)

	// Raft starts only after the reachable peers have had the chance to report a rollback or a newer generation.
	for view := s.view(); ; view = s.view() {
		if next := s.checkStanding(view, store, found.Records); next != nil {
			return next, nil
		}
		if view.isComplete && len(view.reports) > 1 && !view.isRecovering {
			break
		}
		if !s.awaitReports() {
			return nil, nil
		}
	}
	v, err := startVoter(&s.cfg, store, s.limitedLog)
	if err != nil {
		return nil, err
	}
	defer v.close()
	local.voter = v
	s.setLocal(local)

	var voters []raft.ServerID
	for {
		view := s.view()
		if next := s.checkStanding(view, store, found.Records); next != nil {
			return next, nil
		}
		if now := votersOf(view.self.Members); !slices.Equal(now, voters) {
			voters = now
			s.cfg.Logger.Info("the outbox has these voters", "voters", voters)
		}
		if leader := view.leader(); leader != nil && leader.Voter != v.id {
			v.growth.Store(leader.Growth)
		}
		if p := v.diskProblem(); p != (problem{}) {
			s.limitedLog.Warn("this outbox server has a problem", "problem", p.Text, "remedy", p.Remedy)
		}
		if v.hasCaughtUp(view) {
			s.hasCaughtUp.Store(true)
		}
		v.elections.observe(view)
		v.adaptElectionTimeout()
		if s.manageLeadership(v, view) || v.elections.failed > maxFailedElections {
			return nil, nil
		}
		select {
		case <-s.ctx.Done():
			s.manageLeadership(v, s.view())
			return nil, nil
		case <-v.running.Done():
			err := context.Cause(v.running)
			if errors.Is(err, raftstore.ErrReopen) {
				return nil, nil
			}
			s.setProblem(s.diagnose(err)) // report this first, because closing blocks while the disk is stalled
			return nil, err
		case <-v.raft.LeaderCh():
		case <-time.After(pollInterval / 2):
		}
	}
}

// manageLeadership keeps the engine in step with Raft's state, and performs the leader's duties.
func (s *Server) manageLeadership(v *voter, view *view) (hasHandedOver bool) {
	term := v.leaderTerm()
	if v.leadership != nil && v.leadership.term != term {
		v.stopLeading(0)
	}
	v.keepsLog.Store(term != 0 && slices.ContainsFunc(nodesOf(view.self.Members), func(name string) bool { return view.lag[name] > 0 }))
	isTooSlow := v.shouldYield(view)
	if term == 0 || !view.self.isLeader() || view.self.Term != term {
		return false
	}
	if successor := view.successor(s.cfg.maxSyncTime()); successor != "" && (s.ctx.Err() != nil || !s.isListed() || isTooSlow) {
		if isTooSlow {
			s.cfg.Logger.Warn("handing over the leadership of the outbox, because this server's disk is slow",
				"sync_time", view.self.SyncTime, "successor", nodeOf(successor))
		}
		v.handOver(successor)
		return true
	}
	v.capacity.Store(view.capacity())
	if v.leadership == nil && view.mayServe(time.Since(v.started)) {
		v.startLeading(term, view.shortestIdle())
	}
	if c := view.nextChange(); c != nil {
		v.submit(c)
	}
	return false
}

// checkStanding returns nil if the server may continue with its files. Otherwise it returns the action that replaces
// or retires them.
func (s *Server) checkStanding(view *view, store *raftstore.Store, foundRecords int64) (next func() error) {
	if lineage, ok := s.supersededBy(view); ok {
		return func() error {
			return s.startEmpty(lineage, "the outbox was recovered, and this copy belongs to an earlier generation")
		}
	}
	if !s.isListed() && view.isReplaced() {
		return s.retire
	}
	if view.self.IsEmpty && !view.hasSource() {
		return s.dir.discard // the outbox that this server was joining no longer exists
	}
	var conflict problem
	for _, name := range view.self.names() {
		switch r := view.reports[name]; {
		case r == nil:
		case r.Witnessed.provesRollback(view.self, foundRecords):
			store.MarkRestored()
			return func() error { return s.rejoin(raftstore.ErrRestored) }
		case view.isForeign(r):
			conflict = separateOutboxes(name)
		}
	}
	s.setProblem(conflict)
	return nil
}

// hasSource reports whether the outbox that this server is joining may still exist.
func (v *view) hasSource() bool {
	if leader := v.leader(); leader != nil {
		return v.belongs(nodeOf(leader.Voter))
	}
	return slices.ContainsFunc(v.self.Servers, func(name string) bool {
		r := v.reports[name]
		return r == nil || !r.IsEmpty && !r.CanImport && (r.Lineage.ID == "" || r.Lineage.ID == v.self.Lineage.ID)
	})
}

func (s *Server) supersededBy(view *view) (raftstore.Lineage, bool) {
	s.mu.Lock()
	known := []raftstore.Lineage{s.successor}
	s.mu.Unlock()
	for _, r := range view.reports {
		known = append(known, r.Lineage)
	}
	for _, lineage := range known {
		if lineage.Supersedes(view.self.Lineage) {
			return lineage, true
		}
	}
	return raftstore.Lineage{}, false
}

func (s *Server) retire() error {
	if err := s.dir.discard(); err != nil {
		return err
	}
	return errRetired
}
