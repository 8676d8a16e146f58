package cli

import "github.com/parley-mesh/parley/internal/fsutil"

// The limits of the files that the program reads whole. docs/reference/limits.md lists them.
const (
	maxTokenFile    = 64 * fsutil.KiB
	maxIdentityFile = 1 * fsutil.MiB // as in package identity
	maxPEMFile      = 4 * fsutil.MiB // a system's bundle of authorities has about 250 KiB
)
