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
// running and logs the rejection. The agent is not ready while no member accepts it, or while an issuer or at least
// half of the responding members reject it. One ordinary member's word is enough only in a cluster without issuers.

const (
	revokedInterval            = time.Second // minimum interval between the checks of watchRevoked
	unconfirmedWarningInterval = time.Hour   // minimum interval between warnings while some members still accept this node
)

// isRevoked reports whether a peer has rejected this node as revoked and no member responds to it. Other leaves do not
// count as members here, because leaves that were revoked together still accept each other.
func isRevoked(s cluster.Stats, isLeaf bool) bool {
	return (s.Alive <= 1 || isLeaf && s.Leaves.Homes == 0) && peerReportsRevoked(s)
}

// whyRevoked returns the evidence that this node is revoked and the remedy, or "" if it is not considered revoked.
func (a *Agent) whyRevoked() string {
	s := a.Cluster.Stats()
	evidence := "no member accepts it"
	if !isRevoked(s, a.Cluster.Reach().Leaf) {
		// Members that were revoked together still accept each other, so ask what the others say.
		s.Refusal, evidence = friend.Of(a.Cluster).MajorityRefusal(), "at least half of the members that respond agree"
		if !peerReportsRevoked(s) {
			s.Refusal, evidence = friend.Of(a.Cluster).WitnessRefusal(), "that peer has stopped accepting it"
		}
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

func (a *Agent) watchRevoked() {
	wasRevoked := false
	var warned time.Time
	var checked time.Time
	for changed := friend.Of(a.Cluster).GroupsChanged(); a.awaitRevokedCheck(changed, checked); {
		changed = friend.Of(a.Cluster).GroupsChanged()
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

// awaitRevokedCheck waits until the next check is due, and returns false if the agent is shutting down. changed is also
// closed when a peer rejects this node.
func (a *Agent) awaitRevokedCheck(changed <-chan struct{}, checked time.Time) bool {
	if !checked.IsZero() {
		select {
		case <-changed:
		case <-a.ctx.Done():
		}
	}
	return await.Sleep(a.ctx, revokedInterval-time.Since(checked))
}
