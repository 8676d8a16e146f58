package cli

import (
	"context"
	"errors"
	"slices"

	"github.com/parley-mesh/parley/cmd/internal/handler/shell"
	"github.com/parley-mesh/parley/internal/auth/redact"
	"github.com/parley-mesh/parley/internal/net/discover"
)

// maxSeedOutput limits the output of an exec: seed's command, in bytes.
const maxSeedOutput = 1 << 20

// seedCommands returns a cluster.Config.SeedCommand that runs only the exec: commands listed in seeds, so that a
// client of the control socket cannot make the agent run arbitrary commands.
func seedCommands(seeds []string) func(context.Context, string) ([]byte, error) {
	return func(ctx context.Context, command string) ([]byte, error) {
		if !slices.Contains(seeds, discover.Exec+command) {
			return nil, errors.New(`the agent runs seed commands only from its own --join and --retry-join; use "parley join $(COMMAND)"`)
		}
		var stderr invitationDetector
		output, err := shell.Command{Line: command, Stderr: &stderr}.Output(ctx, maxSeedOutput)
		if err != nil && stderr.found {
			// err could leak part of the invitation: it quotes the end of standard error, which may lack the prefix
			// that redaction looks for.
			return nil, discover.ErrInvitation
		}
		return output, err
	}
}

// invitationDetector is a writer that detects an invitation in its input, even one that is split across writes.
type invitationDetector struct {
	found bool
	last  string // the end of what was written
}

func (d *invitationDetector) Write(p []byte) (int, error) {
	const overlap = 32 // bytes; more than the prefix of an invitation
	text := d.last + string(p)
	d.found = d.found || redact.HasInvitation(text)
	d.last = text[max(len(text)-overlap, 0):]
	return len(p), nil
}
