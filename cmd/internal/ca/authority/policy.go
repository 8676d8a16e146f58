package authority

import (
	"context"
	"slices"
	"strings"

	"github.com/parley-mesh/parley/internal/auth/charter"
	"github.com/parley-mesh/parley/internal/auth/pki"
	"github.com/parley-mesh/parley/internal/auth/policy"
)

func (ed *Editor) Policy() []byte { return ed.draft.State().Charter().Policy.Text }

func (ed *Editor) SetPolicy(ctx context.Context, file string, text []byte) (Outcome, error) {
	if err := ed.begin(); err != nil {
		return Outcome{}, err
	}
	if err := ed.setPolicy(file, text); err != nil {
		return Outcome{}, err
	}
	return ed.commit(ctx)
}

// setPolicy drafts a new policy. It rejects one that evidently allows more than its author intended.
func (ed *Editor) setPolicy(file string, text []byte) error {
	if excess := policy.Excess(text); len(excess) > 0 {
		return usage("nothing was changed: %s: %s", file, strings.Join(excess, ". Also, "))
	}
	isPublished := len(ed.Policy()) > 0 && charter.PolicyDigest(text) == charter.PolicyDigest(ed.Policy())
	if err := policy.CheckClaims(text); err != nil && !isPublished {
		return usage("nothing was changed: %s: %v", file, err)
	}
	return ed.draftPolicy(file, text)
}

// keepPolicy drafts a policy that is already in effect through the nodes' files. It only warns about excessive
// rights, because rejecting the policy would not make any node safer.
func (ed *Editor) keepPolicy(file string, text []byte) error {
	for _, excess := range policy.Excess(text) {
		ed.notice("warning: %s: %s", file, excess)
	}
	return ed.draftPolicy(file, text)
}

// draftPolicy drafts a policy. It also makes nodes ignore the policy files that "parley ca issue" gave them, which
// would otherwise deny any right that the new policy adds.
func (ed *Editor) draftPolicy(file string, text []byte) error {
	warnings, err := ed.draft.SetPolicy(text)
	if err != nil {
		return usage("nothing was changed: %s: %v", file, err)
	}
	for _, w := range warnings {
		ed.notice("warning: %s: %s", file, w)
	}
	copied, err := ed.readFile(pki.FilePolicy)
	if len(copied) > 0 && (len(ed.Policy()) == 0 || !slices.Contains(ed.draft.State().Charter().Copies, charter.PolicyDigest(copied))) {
		ed.draft.IgnoreCopies(copied)
		ed.notice("the published policy replaces the nodes' copies of %s; a file with different rules applies in addition to it", ed.file(pki.FilePolicy))
	}
	return err
}
