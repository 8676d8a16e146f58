//go:build unix

package cli

import (
	"os"
	"os/signal"
	"syscall"
)

var reloadSignal os.Signal = syscall.SIGHUP

// ignoreBrokenPipe makes a write to a closed pipe return an error instead of killing the process. It catches SIGPIPE,
// because child processes would inherit an ignored signal.
func ignoreBrokenPipe() { signal.Notify(make(chan os.Signal, 1), syscall.SIGPIPE) }

func isWorldReadable(path string) bool {
	info, err := os.Stat(path)
	return err == nil && info.Mode().IsRegular() && info.Mode().Perm()&0o004 != 0
}
