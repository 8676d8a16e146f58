//go:build !linux && !darwin && !freebsd

package fsutil

// FreeSpace reports that the free space is unknown on this system.
func FreeSpace(string) (bytes int64, isKnown bool) { return 0, false }
