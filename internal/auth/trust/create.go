package trust

import (
	"time"

	"github.com/parley-mesh/parley/internal/auth/charter"
)

// Create creates the identity of a cluster's first node in dir. That node is an issuer, and signs its own first
// certificate. Create also signs the editor's pending decisions, and returns the result of charter.Editor.Sign.
func Create(editor *charter.Editor, dir, name string, tags map[string]string) (signed []byte, err error) {
	created, signed, err := admitIssuer(editor, dir, name, tags)
	if err != nil {
		return nil, err
	}
	return signed, created.write(dir)
}

// Rebuild is like [Create] for an existing cluster, and needs no running issuer. The name must be free or revoked.
// The editor may be out of date: nodes that it does not know will accept the new node and send it their charter. The
// node joins through seeds, if there are any.
func Rebuild(editor *charter.Editor, dir, name string, tags map[string]string, seeds []string) (signed []byte, err error) {
	if err := mergeStored(editor, dir); err != nil {
		return nil, err
	}
	created, signed, err := admitIssuer(editor, dir, name, tags)
	if err != nil {
		return nil, err
	}
	introduction, err := editor.Introduce(created.nodeCert.Grant)
	if err != nil {
		return nil, err
	}
	created.introduction = &introduction
	created.seeds = charter.Invitation{}.SeedsWith(seeds)
	return signed, created.write(dir)
}

// mergeStored merges the charter of a former identity in dir, which may hold the only copy of a revocation.
func mergeStored(editor *charter.Editor, dir string) error {
	stored, err := readStored(dir)
	if err != nil {
		return err
	}
	if err := editor.Merge(stored.Bundle.Encode()); err == charter.ErrReplaced {
		return err
	}
	return nil // after any other error, the charter is damaged or belongs to another cluster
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
	created.nodeCert, err = created.known.Issue(request, created.key, time.Now())
	return created, signed, err
}
