package cli

import "github.com/parley-mesh/parley/cmd/internal/command"

// warnOfOpenInvitations warns of each file:PATH among the values of --join that all users can read.
func warnOfOpenInvitations(c *command.Invocation, values []string) {
	for _, path := range command.InvitationFiles(values) {
		if openToAll(path) {
			c.Say(`warning: all users of this machine can read the invitation in %s; run "chmod o-r %[1]s"`, path)
		}
	}
}
