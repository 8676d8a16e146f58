package replica

import (
	"errors"
	"fmt"
	"time"

	"github.com/parley-mesh/parley/internal/monitor/replication"
	"github.com/parley-mesh/parley/internal/text/display"
)

// leaderDiscoveryTime is how long after its start a server assumes that there is a leader that it has not found yet.
const leaderDiscoveryTime = 5 * time.Second

// CheckReady returns why a rolling restart must wait for this server, or nil. The server must have a vote, and must have
// caught up with a leader once since it started.
//
// While too few servers run to elect a leader, it returns nil. A supervisor may be waiting for this server before it starts
// the next, and an outage of the outbox must not take the agent's other work out of service.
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

// canHaveLeader reports whether a majority is running, or Raft has heard from a leader whose polls fail.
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

// hasCaughtUp reports whether this voter is current, and has what the leader had when the voter first saw it. The second
// condition covers the first seconds, in which the lag is not known yet.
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
