package cli

import "os"

// There is no signal for it on Windows.
var reloadSignal os.Signal

func ignoreBrokenPipe() {}

// isWorldReadable reports whether every user of this machine may read a file: permissions do
// not tell here.
func isWorldReadable(string) bool { return false }
