package cli

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/shell"
	"github.com/parley-mesh/parley/internal/discover"
)

// maxSeedOutput bounds each output of a seed's command, in bytes.
const maxSeedOutput = 1 << 20

// seedCommands returns a cluster.Config.SeedCommand that runs the commands among seeds and no
// others. So a caller at the control socket cannot make the agent run one.
func seedCommands(seeds []string) func(context.Context, string) ([]byte, error) {
	return func(ctx context.Context, command string) ([]byte, error) {
		if !slices.Contains(seeds, discover.Exec+command) {
			return nil, errors.New(`the agent runs only the commands of its own --join and --retry-join; use "parley join $(COMMAND)"`)
		}
		var out, errs seedOutput
		cmd := shell.Command(ctx, command)
		cmd.Stdout, cmd.Stderr, cmd.WaitDelay = &out, &errs, time.Second
		switch err := shell.Run(cmd); {
		case len(out) > maxSeedOutput || len(errs) > maxSeedOutput:
			return nil, errSeedOutput
		case err != nil && len(errs) > 0:
			return nil, fmt.Errorf("%w: %.300q", err, strings.TrimSpace(string(errs)))
		default:
			return out, err
		}
	}
}

var errSeedOutput = errors.New("the command printed more than 1 MiB")

type seedOutput []byte

func (o *seedOutput) Write(p []byte) (int, error) {
	if *o = append(*o, p...); len(*o) > maxSeedOutput {
		return 0, errSeedOutput
	}
	return len(p), nil
}
