package authority

import (
	"bytes"
	"context"
	"fmt"
	"slices"

	"github.com/parley-mesh/parley/cmd/internal/agent/admin"
	"github.com/parley-mesh/parley/internal/auth/charter"
	"github.com/parley-mesh/parley/internal/auth/trust"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/text/display"
)

// compare merges the cluster's replica of the charter into the CA's, and finds the changes that the cluster lacks. It
// must run before anything is published.
func (ed *Editor) compare(bundle []byte) error {
	ed.merge(bundle)
	if ed.draft.State().Retires(ed.signer.Certificate()) {
		return ed.replaced()
	}
	ed.published = ed.draft.Replica(bundle)
	dropped, err := ed.draft.DropConflicts(ed.published, ed.certifiedNames())
	if err != nil {
		return usage("nothing was changed, because the charter cannot be signed: %v", err)
	}
	for _, name := range dropped {
		ed.notice("warning: discarded the unpublished invitation for %s, because the cluster already has a node with that name; "+
			`to replace that node, run "parley ca revoke %[1]s" and invite it again`, name)
	}
	ed.pending = ed.draft.Pending(ed.published)
	// Reading must work in a read-only directory. A later change reports the error.
	_ = ed.save()
	return nil
}

func (ed *Editor) certifiedNames() (names []string) {
	for _, cert := range ed.certificates() {
		if !ed.draft.State().Revokes(cert.Name, cert.Serial) {
			names = append(names, cert.Name)
		}
	}
	return names
}

func (ed *Editor) save() error {
	known := ed.draft.State().MissingFrom(nil).Encode()
	if !ed.draft.State().Exists() || bytes.Equal(known, ed.stored) {
		return nil
	}
	return ed.store(known)
}

// Pending describes the changes that the CA directory has and the cluster lacks. It is empty while the editor is
// offline.
func (ed *Editor) Pending() (changes []string) {
	for _, c := range ed.pending {
		changes = append(changes, c.String())
	}
	return slices.Compact(changes)
}

func (ed *Editor) PolicyIsPending() bool {
	return slices.Contains(ed.pending, charter.Change{Kind: charter.ChangePolicy})
}

// Sync gives the CA directory and every live member the union of their charters. It fails if the editor is offline.
//
// Sync signs a new charter only to merge a fork, import the "revoked" file, replace a lost gossip key, or add node keys
// that were omitted to keep a change small.
func (ed *Editor) Sync(ctx context.Context) (Outcome, error) {
	outcome, err := ed.syncDecisions(ctx)
	backlog := ed.draft.KeyBacklog()
	if err != nil || outcome.Unpublished != nil || backlog == 0 {
		return outcome, err
	}
	// The node keys can add megabytes to each download. Add them last, so that they do not delay a revocation.
	isBehind := func(n api.NodeList) bool { return n.Status == stateAlive && n.Error != "" }
	if outcome.Incomplete != nil || slices.ContainsFunc(outcome.Nodes, isBehind) {
		ed.notice("the keys of %d enrolled nodes are not added to the charter until all live nodes have confirmed it; repeat the command then", backlog)
		return outcome, nil
	}
	if ed.lockErr != nil {
		ed.notice("warning: the keys of %d enrolled nodes are not added to the charter, because %s cannot be written", backlog, ed.dir)
		return outcome, nil
	}
	ed.notice("adding the keys of %d enrolled nodes to the charter", backlog)
	ed.draft.ListAllKeys()
	return ed.commit(ctx)
}

func (ed *Editor) syncDecisions(ctx context.Context) (Outcome, error) {
	if ed.offline != nil {
		return Outcome{}, fmt.Errorf("nothing was synchronized: %w", ed.offline)
	}
	revocations, _ := ed.oldRevocations() // begin reports a failure
	if err := ed.begin(); err != nil {
		return Outcome{}, err
	}
	if ed.draft.State().Forked() {
		ed.notice(`two copies of the CA had diverged; the changes of both apply, but only the later policy, which "parley ca policy" prints`)
	}
	if ed.draft.State().Forked() || len(revocations) > 0 {
		return ed.commit(ctx)
	}
	if ed.save() != nil {
		ed.notice("warning: cannot write to %s, so only the cluster is updated", ed.dir)
	}
	err := ed.ask(ctx, admin.CharterCall{Step: admin.StepPublish, Signed: ed.draft.State().MissingFrom(nil).Encode()})
	if err == nil && ed.gossipKeyIsLost() {
		ed.notice("neither the CA nor a live member has the gossip key, so it is replaced")
		ed.merge(ed.cluster.Bundle)
		ed.draft.ReplaceGossipKey()
		return ed.commit(ctx)
	}
	return ed.outcomeOf(err), nil
}

// syncCommand returns the command that syncs this CA. It includes the directory, because the same command with
// another CA would report success.
func (ed *Editor) syncCommand() string { return "parley ca sync --ca " + display.Word(ed.dir) }

// gossipKeyIsLost reports whether neither the CA nor any node has the gossip key. Call it after publishing, because it
// infers who has the key from the confirmations.
func (ed *Editor) gossipKeyIsLost() bool {
	hasKey := func(r trust.Report) bool { return r.Confirmed }
	return ed.draft.State().LacksGossipKey() && !hasKey(ed.cluster.Self) && !slices.ContainsFunc(ed.cluster.Nodes, hasKey)
}

func (ed *Editor) notePublished() {
	if changes := ed.Pending(); len(changes) > 0 {
		ed.notice("published the pending changes from %s: %s", ed.dir, display.Some(changes))
	}
	ed.pending, ed.published = nil, ed.draft.State()
}
