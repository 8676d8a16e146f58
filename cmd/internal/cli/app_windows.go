package cli

import "os"

// Windows has no reload signal.
var reloadSignal os.Signal

func ignoreBrokenPipe() {}

// isWorldReadable returns false, because file modes do not show who can read a file on Windows.
func isWorldReadable(string) bool { return false }
