//go:build !linux

package cli

// reapOrphans does nothing: only in a Linux container is the program the first process.
func reapOrphans() {}
