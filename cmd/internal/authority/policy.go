package authority

import (
	"context"
	"slices"

	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/charter"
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

// setPolicy also ends the copies that "parley ca issue" has made, which would block each widening.
func (o *Office) setPolicy(file string, text []byte) error {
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
		o.say("the published policy takes the place of the nodes' copies of %s; a file with other rules applies beside it", o.file(identity.FilePolicy))
	}
	return err
}
