package authority

import (
	"github.com/parley-mesh/parley/internal/auth/pki"
	"github.com/parley-mesh/parley/internal/auth/trust"
)

// isUnused reports whether the CA is known never to have admitted a node.
func (ed *Editor) isUnused() bool {
	return !HasCharter(ed.dir) && ed.record.Complete && len(ed.record.Names()) == 0
}

// Create signs the first charter, and creates the first node's identity in dir. It saves the seeds for later
// invitations.
func (ed *Editor) Create(dir, name string, seeds []string) error {
	const otherwise = "to create another cluster, set --cluster and --ca"
	switch {
	case HasCharter(ed.dir):
		return usage("the CA in %s already has a cluster; %s", ed.dir, otherwise)
	case !ed.isUnused():
		return usage(`the CA in %s may have a cluster with manually issued certificates, which "parley ca adopt" converts; %s`, ed.dir, otherwise)
	}
	policy, err := ed.readFile(pki.FilePolicy)
	if len(policy) > 0 {
		err = ed.setPolicy(ed.file(pki.FilePolicy), policy)
	}
	if err != nil {
		return err
	}
	signed, err := trust.Create(ed.draft, dir, name, nil)
	if err != nil {
		return usage("%v", err)
	}
	ed.rememberSeeds(seeds)
	return ed.store(signed)
}
