package trust

import (
	"time"

	"github.com/parley-mesh/parley/internal/auth/charter"
)

// Create makes the identity of a cluster's first node in dir. That node is an issuer, and signs its own first pass.
// Found signs the desk's decisions too, and returns the result of charter.Editor.Sign.
func Create(desk *charter.Editor, dir, name string, tags map[string]string) (signed []byte, err error) {
	made, signed, err := admitIssuer(desk, dir, name, tags)
	if err != nil {
		return nil, err
	}
	return signed, made.write(dir)
}

// Rebuild is [Found] for a cluster that exists, so it needs no running issuer. The name must be free or revoked.
// The desk may be out of date: nodes that it does not know accept the new node, and send it their charter.
// The node joins through the seeds, if there are any.
func Rebuild(desk *charter.Editor, dir, name string, tags map[string]string, seeds []string) (signed []byte, err error) {
	if err := learnStored(desk, dir); err != nil {
		return nil, err
	}
	made, signed, err := admitIssuer(desk, dir, name, tags)
	if err != nil {
		return nil, err
	}
	introduction, err := desk.Introduce(made.pass.Grant)
	if err != nil {
		return nil, err
	}
	made.introduction = &introduction
	made.seeds = charter.Invitation{}.SeedsWith(seeds)
	return signed, made.write(dir)
}

// learnStored keeps the charter of a former identity in dir, which may have the only copy of a revocation.
func learnStored(desk *charter.Editor, dir string) error {
	stored, err := readStored(dir)
	if err != nil {
		return err
	}
	if err := desk.Merge(stored.Bundle.Encode()); err == charter.ErrReplaced {
		return err
	}
	return nil // any other error is about the charter of another cluster
}

func admitIssuer(desk *charter.Editor, dir, name string, tags map[string]string) (made newIdentity, signed []byte, err error) {
	made.authority = desk.Authority()
	if made.key, err = newKey(dir); err != nil {
		return made, nil, err
	}
	request, err := desk.Admit(name, charter.KeyOf(made.key.Public()), tags)
	if err != nil {
		return made, nil, err
	}
	if err := desk.SetIssuer(name, true); err != nil {
		return made, nil, err
	}
	if signed, err = desk.Sign(); err != nil {
		return made, nil, err
	}
	made.known = desk.State()
	made.pass, err = made.known.Issue(request, made.key, time.Now())
	return made, signed, err
}
