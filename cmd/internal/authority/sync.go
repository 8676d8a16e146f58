package authority

import (
	"bytes"
	"context"
	"fmt"
	"slices"

	"github.com/parley-mesh/parley/cmd/internal/api"
	"github.com/parley-mesh/parley/cmd/internal/display"
	"github.com/parley-mesh/parley/internal/auth/charter"
	"github.com/parley-mesh/parley/internal/auth/trust"
)

// compare merges the cluster's replica of the charter into the CA's, and finds the changes that the cluster lacks.
// Nothing may be published before it has run.
func (o *Office) compare(bundle []byte) error {
	o.learn(bundle)
	if o.desk.State().Retires(o.signer.Certificate()) {
		return o.replaced()
	}
	o.inForce = o.desk.Replica(bundle)
	dropped, err := o.desk.DropConflicts(o.inForce, o.certifiedNames())
	if err != nil {
		return usage("nothing was changed, because the charter cannot be signed: %v", err)
	}
	for _, name := range dropped {
		o.say("warning: discarded the unpublished invitation for %s, because the cluster already has a node with that name; "+
			`to replace that node, run "parley ca revoke %[1]s" and invite it again`, name)
	}
	o.pending = o.desk.Pending(o.inForce)
	_ = o.save() // a read-only directory is enough for reading, and a change reports the failure
	return nil
}

// certifiedNames returns the members whose certificates no replica revokes.
func (o *Office) certifiedNames() (names []string) {
	for _, cert := range o.certificates() {
		if !o.desk.State().Revokes(cert.Name, cert.Serial) {
			names = append(names, cert.Name)
		}
	}
	return names
}

// save stores all that the desk has learnt and signed, unless the directory has it already.
func (o *Office) save() error {
	known := o.desk.State().Beyond(nil).Encode()
	if !o.desk.State().Exists() || bytes.Equal(known, o.stored) {
		return nil
	}
	return o.store(known)
}

// Pending describes the changes that the CA directory has and the cluster lacks. It is empty while the office is
// offline, because nothing is known about the cluster then.
func (o *Office) Pending() (changes []string) {
	for _, c := range o.pending {
		changes = append(changes, c.String())
	}
	return slices.Compact(changes)
}

// PolicyIsPending reports whether the cluster is known to lack the result of Policy.
func (o *Office) PolicyIsPending() bool {
	return slices.Contains(o.pending, charter.Change{Kind: charter.ChangePolicy})
}

// Sync gives the CA directory and every live member the union of their charters. It signs a new edition only to unite
// a fork, to take over the file "revoked", or to replace a gossip key that nobody has. It fails if the office is offline.
func (o *Office) Sync(ctx context.Context) (Outcome, error) {
	if o.offline != nil {
		return Outcome{}, fmt.Errorf("nothing was synchronized: %w", o.offline)
	}
	revocations, _ := o.oldRevocations() // begin reports a failure
	if err := o.begin(); err != nil {
		return Outcome{}, err
	}
	if o.desk.State().Forked() {
		o.say(`two copies of the CA had diverged; the changes of both apply, but only the later policy, which "parley ca policy" prints`)
	}
	if o.desk.State().Forked() || len(revocations) > 0 {
		return o.commit(ctx)
	}
	if o.save() != nil {
		o.say("warning: cannot write to %s, so only the cluster is updated", o.dir)
	}
	err := o.ask(ctx, api.CharterCall{Step: api.StepPublish, Signed: o.desk.State().Beyond(nil).Encode()})
	if err == nil && o.gossipKeyIsLost() {
		o.say("neither the CA nor a live member has the gossip key, so it is replaced")
		o.learn(o.cluster.Bundle)
		o.desk.ReplaceGossipKey()
		return o.commit(ctx)
	}
	return o.outcomeOf(err), nil
}

// syncCommand specifies the directory, since the same command with another CA would report success.
func (o *Office) syncCommand() string { return "parley ca sync --ca " + display.Word(o.dir) }

// gossipKeyIsLost is valid after a publication, in which every node that has the key confirms.
func (o *Office) gossipKeyIsLost() bool {
	hasKey := func(r trust.Report) bool { return r.Confirmed }
	return o.desk.State().LacksGossipKey() && !hasKey(o.cluster.Self) && !slices.ContainsFunc(o.cluster.Nodes, hasKey)
}

// notePublished reports the earlier changes that a publication has carried along.
func (o *Office) notePublished() {
	if changes := o.Pending(); len(changes) > 0 {
		o.say("published the pending changes from %s: %s", o.dir, display.Some(changes))
	}
	o.pending, o.inForce = nil, o.desk.State()
}
