//go:build !linux && !darwin && !freebsd

package status

func diskOf(string) Disk { return Disk{} }
