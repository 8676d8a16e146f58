//go:build unix

package cli

import (
	"os"
	"os/signal"
	"syscall"
)

// reloadSignal is the signal that makes an agent read its configuration again.
var reloadSignal os.Signal = syscall.SIGHUP

// ignoreBrokenPipe turns the signal of a write to a pipe that nobody reads into
// an error of the write. The signal is caught, since commands would inherit an ignored one.
func ignoreBrokenPipe() { signal.Notify(make(chan os.Signal, 1), syscall.SIGPIPE) }

// isWorldReadable reports whether every user of this machine may read a file.
func isWorldReadable(path string) bool {
	info, err := os.Stat(path)
	return err == nil && info.Mode().IsRegular() && info.Mode().Perm()&0o004 != 0
}
