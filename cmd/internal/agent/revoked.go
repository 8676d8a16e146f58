package agent

import (
	"fmt"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/text/display"
)

// A node learns of its revocation only from a peer's rejection, which it cannot verify. The agent therefore keeps
// running, logs the rejection, and reports that it is not ready while no member accepts it, or half of them reject it.

const (
	revokedInterval            = time.Second // at least, between the checks for the log
	unconfirmedWarningInterval = time.Hour   // between the warnings while members still answer
)

// isRevoked reports whether a peer calls this node revoked, and no member answers it. The neighbors of a leaf do not
// count, because they have no home to learn of the revocation from if they were revoked too.
func isRevoked(s cluster.Stats, isLeaf bool) bool {
	return (s.Alive <= 1 || isLeaf && s.Leaves.Homes == 0) && peerReportsRevoked(s)
}

// whyRevoked returns the cause and its remedy, or "".
func (a *Agent) whyRevoked() string {
	s := a.Cluster.Stats()
	evidence := "no member accepts it"
	if !isRevoked(s, a.Cluster.Reach().Leaf) {
		// Members that were revoked together still accept each other.
		s.Refusal, evidence = friend.Of(a.Cluster).MajorityRefusal(), "at least half of the members that respond agree"
		if !peerReportsRevoked(s) {
			return ""
		}
	}
	remedy := s.Refusal.Remedy
	if own := senderOf(a.Cluster); own.hasCharter {
		remedy = fmt.Sprintf(`if it belongs to the cluster, run "parley ca invite %s" on the machine that has the CA, and restart the agent with that invitation as --join`, own.name)
	}
	return fmt.Sprintf("%s reports that this node is revoked, and %s; %s", display.Word(s.Refusal.Node), evidence, remedy)
}

// watchRevoked tells the log and systemd when that state begins and ends, until a.ctx ends.
func (a *Agent) watchRevoked() {
	wasRevoked := false
	var warned time.Time
	var checked time.Time
	for changed := a.Cluster.GroupsChanged(); a.awaitRevokedCheck(changed, checked); {
		changed = a.Cluster.GroupsChanged()
		checked = time.Now()

		why := a.whyRevoked()
		if s := a.Cluster.Stats(); peerReportsRevoked(s) && why == "" && time.Since(warned) > unconfirmedWarningInterval {
			a.log.Warn(`a peer reports that this node is revoked; check with "parley ca list"`, "peer", s.Refusal.Node)
			warned = time.Now()
		}
		switch {
		case why != "" && !wasRevoked:
			a.log.Error(why)
		case why == "" && wasRevoked:
			a.log.Info("this node is no longer considered revoked")
		default:
			continue
		}
		a.systemd.send(statusLine(why))
		wasRevoked = !wasRevoked
	}
}

// awaitRevokedCheck waits until a check is due after the one at checked. It returns false when a.ctx ends.
// The cluster closes changed for a refusal too.
func (a *Agent) awaitRevokedCheck(changed <-chan struct{}, checked time.Time) bool {
	if !checked.IsZero() {
		select {
		case <-changed:
		case <-a.ctx.Done():
		}
	}
	return await.Sleep(a.ctx, revokedInterval-time.Since(checked))
}
