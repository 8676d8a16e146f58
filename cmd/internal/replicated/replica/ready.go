package replica

import (
	"errors"
	"fmt"
	"time"

	"github.com/parley-mesh/parley/internal/monitor/replication"
	"github.com/parley-mesh/parley/internal/text/display"
)

// leaderDiscoveryTime is how long a starting server assumes that a leader exists, before it has found one.
const leaderDiscoveryTime = 5 * time.Second

// CheckReady returns why a rolling restart must wait for this server, or nil. The server must have a vote, and must have
// caught up with a leader once since it started.
//
// CheckReady returns nil while too few servers are running to elect a leader. Otherwise, a supervisor that waits for
// this server would never start the next, and an outbox outage would take the whole agent out of service.
func (s *Server) CheckReady() error {
	status := s.Status()
	if status == nil {
		return nil
	}
	hasCaughtUp := s.hasCaughtUp.Load()
	expectsLeader := time.Since(s.started) < leaderDiscoveryTime || !hasCaughtUp && s.canHaveLeader(status)
	if status.Leader == "" && !expectsLeader {
		return nil
	}
	switch own := status.Server(s.name); {
	case own.State == replication.Joining:
		return errors.New(`this server is still joining the replicated outbox; see "parley info" for its state`)
	case own.State == replication.Stopped:
		return fmt.Errorf("this server's outbox replica has stopped: %s", display.Line(own.Problem))
	case !hasCaughtUp:
		return errors.New(`this server has not caught up with the replicated outbox since it started; see "parley info" for its state`)
	}
	return nil
}

// canHaveLeader reports whether a majority is running, or Raft has heard from a leader that does not answer polls.
func (s *Server) canHaveLeader(status *replication.Status) bool {
	voting := 0
	for _, server := range status.Servers {
		if server.Votes() {
			voting++
		}
	}
	self := s.report()
	return voting > len(status.Servers)/2 || self.Leader != "" && !self.isLeader()
}

// hasCaughtUp reports whether this voter's state is Current, and it has reached the first index that it saw the leader
// report. The index check is needed in the first seconds, before the lag is known.
func (v *voter) hasCaughtUp(view *view) bool {
	leader := view.leader()
	if leader == nil || !leader.IsServing {
		return false
	}
	if v.catchUpIndex == 0 {
		v.catchUpIndex = leader.Applied
	}
	return view.self.Applied >= v.catchUpIndex && view.stateOf(nodeOf(v.id)) == replication.Current
}
