package trust

import (
	"fmt"

	"github.com/parley-mesh/parley/internal/auth/charter"
)

// RejectedError means that a seed has rejected the invitation with a final refusal, so the node should not retry.
type RejectedError struct {
	Invitation string // the invitation's name or pattern
	Node       string // the name that the node requested
	Seed       string
	Refusal    *Refusal
}

func (e *RejectedError) Error() string {
	if e.Refusal.OnlyName {
		return fmt.Sprintf(`the name %s is revoked, according to seed %s; the invitation for %s still works, so give this node another matching name with --name`,
			e.Node, e.Seed, e.Invitation)
	}
	subject := "the invitation for " + e.Invitation
	if e.Node != e.Invitation {
		subject += ", used by " + e.Node + ","
	}
	return fmt.Sprintf("%s was rejected: seed %s %v; %s", subject, e.Seed, e.Refusal, e.advice())
}

func (e *RejectedError) advice() string {
	reason := e.Refusal.Reason
	switch {
	case reason == charter.ErrUsed.Error(), reason == charter.ErrAdmitted.Error():
		return fmt.Sprintf(`to give the name to this machine, run "parley ca revoke %s", then "parley ca invite %[1]s"`, e.Node)
	case reason == charter.ErrSuperseded.Error() && charter.IsPattern(e.Invitation):
		return fmt.Sprintf("%s has a separate invitation, so use that invitation or give this node another matching name with --name", e.Node)
	}
	return fmt.Sprintf(`create a new one with "parley ca invite '%s'"`, e.Invitation)
}
