package command

import (
	"github.com/parley-mesh/parley/internal/auth/charter"
	"github.com/parley-mesh/parley/internal/auth/redact"
)

// checkNotSecret rejects a value on the command line that would be useful to another user who reads it in the process
// list. An invitation for a single name is accepted, because the command consumes it.
func (f *flag) checkNotSecret(value string) error {
	const why = "cannot be passed on the command line, where other users can read it in the process list"
	variable := f.variable("")
	if f.global && redact.IsSecretSetting(variable, value) {
		return Usage("a secret in --%s %s; set %s instead", f.name, why, variable)
	}
	if !f.takesInvitation {
		return nil
	}
	if i, err := charter.ParseInvitation(value); err == nil && charter.IsPattern(i.Name) {
		return Usage("the reusable invitation for %s %s; save it in a private file and pass --%s file:PATH, or set %s", i.Name, why, f.name, variable)
	}
	return nil
}
