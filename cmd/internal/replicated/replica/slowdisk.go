package replica

import (
	"fmt"
	"time"

	"github.com/hashicorp/raft"
)

// slowDiskTimeout is how long a leader with a slow disk waits before it hands over. It outlasts a brief stall, and
// lets the followers measure their disks again in case those have become slow too.
const slowDiskTimeout = 10 * time.Second

// maxSyncTime returns the sync time above which a disk is slow. It is below the election timeout, at which elections
// become unreliable.
func (c *Config) maxSyncTime() time.Duration { return c.Timeout * 4 / 5 }

func slowDiskProblem(syncTime, limit time.Duration) problem {
	return problem{
		Text:   fmt.Sprintf("its disk is slow: a sync takes %v, and should take less than %v", syncTime.Round(10*time.Millisecond), limit),
		Remedy: "reduce the load on that disk, or move the server to a faster one",
	}
}

// isBottleneck reports whether this server's disk is slow, and a majority of the voters have much faster disks. Without
// such a majority, commits would still wait for a slow disk after a handover.
//
// A server that has not measured its sync time yet counts as fast.
func (v *view) isBottleneck(limit time.Duration) bool {
	if v.self.SyncTime <= limit {
		return false
	}
	voters, fast := votersOf(v.self.Members), 0
	for _, id := range voters {
		if v.isCurrent(id, v.self) && v.reports[nodeOf(id)].SyncTime <= min(limit, v.self.SyncTime/2) {
			fast++
		}
	}
	return fast > len(voters)/2
}

func (v *voter) shouldYield(view *view) bool {
	if !view.self.isLeader() || !view.isBottleneck(v.cfg.maxSyncTime()) {
		v.lastAdequate = time.Now()
	}
	return time.Since(v.lastAdequate) >= slowDiskTimeout
}

// StoreLogs stores entries, and answers heartbeats while Raft's main loop waits for the disk. Otherwise, a leader whose
// followers are all slow would step down at every commit. The replies are safe, because they only extend the leader's
// lease, and no read depends on that.
func (l guardedLog) StoreLogs(entries []*raft.Log) error {
	t := l.voter.transport
	t.NetworkTransport.SetHeartbeatHandler(t.answerHeartbeat)
	defer t.NetworkTransport.SetHeartbeatHandler(nil)
	return l.Store.StoreLogs(entries)
}

func (t *transport) answerHeartbeat(rpc raft.RPC) {
	reply := &raft.AppendEntriesResponse{ProtocolVersion: raft.ProtocolVersionMax}
	if v := t.voter.Load(); v != nil {
		reply.Term = v.store.Term()
	}
	rpc.Respond(reply, nil)
}
