//go:build !linux && !darwin && !freebsd

package fsutil

func FreeSpace(string) (bytes int64, isKnown bool) { return 0, false }
