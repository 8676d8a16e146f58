package reach

import (
	"context"
	"errors"
	"slices"

	"github.com/parley-mesh/parley/cluster/internal/homeconn"
)

// errOverruled aborts a check, or a switch to leaf mode, after another dial-back or an address change has made it
// obsolete.
var errOverruled = errors.New("the check is out of date")

// becomeLeaf makes this node a leaf, and uses the prober that failed to dial it as the first home. It returns the
// result of Config.Explain if the node cannot be a leaf.
func (re *Monitor) becomeLeaf(ctx context.Context, f *failure, as reachState) error {
	why := &f.Failure
	why.NoLeaf = re.NoLeaf
	if why.NoLeaf == nil && re.isOutweighed(f) {
		why.NoLeaf = errLeavesDepend
	}
	err := re.Publisher.Update("become a leaf", func() error {
		switch {
		case as == undialable && re.state == dialable, f.Addr.Addr() != re.own.local:
			// Another seed has since reached this node, or the checked address is no longer the node's own.
			return errOverruled
		case why.NoLeaf != nil, re.state.isLeaf():
			// Either the node cannot be a leaf, which is reported below, or a concurrent check has already made it
			// one.
			return nil
		}
		if err := re.setLeafLocked(true); err != nil {
			return err
		}
		re.state = as
		re.reason = re.Explain(*why).Reason()
		re.failedProber = why.Member
		return nil
	})
	switch {
	case errors.Is(err, errOverruled):
		return nil
	case err != nil:
		return err
	case why.NoLeaf != nil:
		return re.Explain(*why)
	}
	err = re.Leaf.Join(ctx, f.at, re.beginLeafJoin)
	if refused, ok := errors.AsType[*homeconn.RefusedError](err); ok && refused.IsPermanent() {
		why.NoLeaf = refused
		return re.Explain(*why)
	}
	return err
}

// NoteAdmittedLocked is called when a new leaf has received its first member list. It logs that the node is a leaf, and
// starts the checks that may promote it to a member.
func (re *Monitor) NoteAdmittedLocked() {
	switch {
	case re.Forced != "": // logged when the node started
	case re.Observer:
		re.Log.Debug("this node is a leaf: " + re.reason)
	default:
		re.Log.Info("this node is a leaf: " + re.reason + "; all its traffic uses outbound connections")
		re.Go(re.awaitDialable)
	}
}

// setLeafLocked switches this node between leaf and member.
func (re *Monitor) setLeafLocked(leaf bool) error {
	if re.Roster.IsLeaf() == leaf {
		return nil
	}
	if err := re.signLocked(re.own, leaf); err != nil {
		return err
	}
	re.proven = scopeHost
	re.reason = ""
	re.state = unchecked
	if leaf {
		re.state = undialable
	}
	re.Roster.SwitchRoleLocked()
	return nil
}

// beginLeafJoin is called when this leaf dials a seed. Its result turns the node back into a member if no seed has
// accepted it, so that the next join starts with a dial-back check.
func (re *Monitor) beginLeafJoin() (end func()) {
	re.Roster.Lock()
	defer re.Roster.Unlock()
	if re.leafJoins == 0 {
		re.wasAlone = re.Roster.IsAlone()
	}
	re.leafJoins++
	return func() { _ = re.Publisher.Update("cease to be a leaf", re.endLeafJoinLocked) } // on error, the node is stopping or remains a leaf
}

func (re *Monitor) endLeafJoinLocked() error {
	re.leafJoins--
	if re.leafJoins > 0 || re.Leaf.IsAdmittedLocked() || re.Forced != "" {
		// Another seed may still accept this leaf, one already has, or the node must stay a leaf.
		return nil
	}
	if re.wasAlone {
		// Mark any nodes from a partial member list as failed. If they stayed alive, the next join would skip the
		// dial-back check.
		for _, r := range slices.Collect(re.Table.All()) {
			if r.Key != re.Key {
				re.Roster.FailLocked(r.Key)
			}
		}
	}
	return re.setLeafLocked(false)
}
