package authority

import (
	"context"
	"slices"
	"strings"

	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/auth/charter"
	"github.com/parley-mesh/parley/internal/friend"
)

// Policy returns the text of the published policy, or nil.
func (o *Office) Policy() []byte { return o.desk.State().Charter().Policy.Text }

// SetPolicy commits the policy that was read from a file.
func (o *Office) SetPolicy(ctx context.Context, file string, text []byte) (Outcome, error) {
	if err := o.begin(); err != nil {
		return Outcome{}, err
	}
	if err := o.setPolicy(file, text); err != nil {
		return Outcome{}, err
	}
	return o.commit(ctx)
}

// setPolicy drafts a new policy. It refuses one that evidently allows more than its author meant.
func (o *Office) setPolicy(file string, text []byte) error {
	if excess := friend.Of(o.signer).PolicyExcess(text); len(excess) > 0 {
		return usage("nothing was changed: %s: %s", file, strings.Join(excess, ". Also, "))
	}
	return o.draftPolicy(file, text)
}

// keepPolicy drafts a policy that is already in force as the nodes' files. A refusal would not make any node safer.
func (o *Office) keepPolicy(file string, text []byte) error {
	for _, excess := range friend.Of(o.signer).PolicyExcess(text) {
		o.say("warning: %s: %s", file, excess)
	}
	return o.draftPolicy(file, text)
}

// draftPolicy also disables the copies that "parley ca issue" has made, which would block each widening.
func (o *Office) draftPolicy(file string, text []byte) error {
	warnings, err := o.desk.SetPolicy(text)
	if err != nil {
		return usage("nothing was changed: %s: %v", file, err)
	}
	for _, w := range warnings {
		o.say("warning: %s: %s", file, w)
	}
	copied, err := o.readFile(identity.FilePolicy)
	if len(copied) > 0 && (len(o.Policy()) == 0 || !slices.Contains(o.desk.State().Charter().Copies, charter.PolicyDigest(copied))) {
		o.desk.IgnoreCopies(copied)
		o.say("the published policy replaces the nodes' copies of %s; a file with different rules applies in addition to it", o.file(identity.FilePolicy))
	}
	return err
}
