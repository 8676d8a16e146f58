package cli

import (
	"context"
	"os"
)

// Main runs the program as the whole process, and exits.
func Main() {
	reapOrphans()
	os.Exit(Run(context.Background(), os.Args, Streams{Stdin: os.Stdin, Stdout: os.Stdout, Stderr: os.Stderr}))
}
