package cli

import (
	"context"
	"errors"
	"slices"

	"github.com/parley-mesh/parley/cmd/internal/shell"
	"github.com/parley-mesh/parley/internal/discover"
)

// maxSeedOutput bounds the output of a seed's command, in bytes.
const maxSeedOutput = 1 << 20

// seedCommands returns a cluster.Config.SeedCommand that runs the commands among seeds and no
// others. So a caller at the control socket cannot make the agent run one.
func seedCommands(seeds []string) func(context.Context, string) ([]byte, error) {
	return func(ctx context.Context, command string) ([]byte, error) {
		if !slices.Contains(seeds, discover.Exec+command) {
			return nil, errors.New(`the agent runs only the commands of its own --join and --retry-join; use "parley join $(COMMAND)"`)
		}
		return shell.Output(ctx, command, nil, maxSeedOutput)
	}
}
