//go:build !linux

package shell

// ReapOrphans does nothing: only in a Linux container is the program the first process.
func ReapOrphans() {}
