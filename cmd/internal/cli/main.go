package cli

import (
	"context"
	"os"

	"github.com/parley-mesh/parley/cmd/internal/shell"
)

// Main runs the program as the whole process, and exits.
func Main() {
	shell.ReapOrphans()
	os.Exit(Run(context.Background(), os.Args, Streams{Stdin: os.Stdin, Stdout: os.Stdout, Stderr: os.Stderr}))
}
