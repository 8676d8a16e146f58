package trust

import (
	"time"

	"github.com/parley-mesh/parley/internal/auth/charter"
)

// Create makes the identity of a cluster's first node in dir. That node is an issuer, and signs its own first pass.
// Found signs the desk's decisions too, and returns the result of charter.Editor.Sign.
func Create(editor *charter.Editor, dir, name string, tags map[string]string) (signed []byte, err error) {
	created, signed, err := admitIssuer(editor, dir, name, tags)
	if err != nil {
		return nil, err
	}
	return signed, created.write(dir)
}

// Rebuild is [Found] for a cluster that exists, so it needs no running issuer. The name must be free or revoked.
// The desk may be out of date: nodes that it does not know accept the new node, and send it their charter.
// The node joins through the seeds, if there are any.
func Rebuild(editor *charter.Editor, dir, name string, tags map[string]string, seeds []string) (signed []byte, err error) {
	if err := mergeStored(editor, dir); err != nil {
		return nil, err
	}
	created, signed, err := admitIssuer(editor, dir, name, tags)
	if err != nil {
		return nil, err
	}
	introduction, err := editor.Introduce(created.pass.Grant)
	if err != nil {
		return nil, err
	}
	created.introduction = &introduction
	created.seeds = charter.Invitation{}.SeedsWith(seeds)
	return signed, created.write(dir)
}

// mergeStored keeps the charter of a former identity in dir, which may have the only copy of a revocation.
func mergeStored(editor *charter.Editor, dir string) error {
	stored, err := readStored(dir)
	if err != nil {
		return err
	}
	if err := editor.Merge(stored.Bundle.Encode()); err == charter.ErrReplaced {
		return err
	}
	return nil // any other error is about the charter of another cluster
}

func admitIssuer(editor *charter.Editor, dir, name string, tags map[string]string) (created newIdentity, signed []byte, err error) {
	created.authority = editor.Authority()
	if created.key, err = newKey(dir); err != nil {
		return created, nil, err
	}
	request, err := editor.Admit(name, charter.KeyOf(created.key.Public()), tags)
	if err != nil {
		return created, nil, err
	}
	if err := editor.SetIssuer(name, true); err != nil {
		return created, nil, err
	}
	if signed, err = editor.Sign(); err != nil {
		return created, nil, err
	}
	created.known = editor.State()
	created.pass, err = created.known.Issue(request, created.key, time.Now())
	return created, signed, err
}
