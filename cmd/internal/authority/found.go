package authority

import (
	"github.com/parley-mesh/parley/cmd/internal/issued"
	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/charter"
	"github.com/parley-mesh/parley/internal/trust"
)

// isUnused reports whether the authority is known to have admitted nobody.
func (o *Office) isUnused() bool {
	return !HasCharter(o.dir) && o.record.Complete && len(o.record.Names()) == 0
}

// Found signs the first charter, and makes the identity of the first node in dir. Later invitations get the seeds.
func (o *Office) Found(dir, name string, seeds []string) error {
	const otherwise = "for another cluster, give --cluster and --ca"
	switch {
	case HasCharter(o.dir):
		return usage(`the authority in %s has a cluster already, and %s has no identity; "parley ca invite %s" adds a node to it; %s`, o.dir, dir, name, otherwise)
	case !o.isUnused():
		return usage(`the authority in %s may have a cluster that is run by files, which "parley ca adopt" takes over; %s`, o.dir, otherwise)
	}
	policy, err := o.readFile(identity.FilePolicy)
	if len(policy) > 0 {
		err = o.setPolicy(o.file(identity.FilePolicy), policy)
	}
	if err != nil {
		return err
	}
	signed, err := trust.Found(o.desk, dir, name, nil)
	if err != nil {
		return usage("%v", err)
	}
	o.rememberSeeds(seeds)
	return o.store(signed)
}

// InviteBeside is Invite for the process that has the identity of a node, which then has the charter.
func (o *Office) InviteBeside(id *identity.Identity, r Request) ([]charter.Invitation, error) {
	holder := charter.Of(id)
	bundle := holder.State().Beyond(nil).Encode()
	if err := o.desk.Learn(bundle); err != nil {
		return nil, usage("the authority in %s cannot sign for the cluster of %s: %v; --ca says where the right one is", o.dir, id.Name(), err)
	}
	if err := o.compare(bundle); err != nil {
		return nil, err
	}
	own, err := issued.Parse(id.Certificate().Raw)
	if err == nil {
		err = o.checkOrigin(own)
	}
	if err != nil {
		return nil, usage("nobody was invited through %s: %v", id.Name(), err)
	}
	invitations, err := o.invite(r)
	if err != nil {
		return nil, err
	}
	signed, err := o.sign()
	if err != nil {
		return nil, err
	}
	if err := o.store(signed); err != nil {
		return nil, err
	}
	_, err = holder.Merge(o.desk.State().Beyond(nil))
	return invitations, err
}
