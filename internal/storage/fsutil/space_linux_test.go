package fsutil

import (
	"path/filepath"
	"syscall"
	"testing"
)

func TestFreeSpaceIsInBytes(t *testing.T) {
	dir := t.TempDir()
	var volume syscall.Statfs_t
	if err := syscall.Statfs(dir, &volume); err != nil || volume.Blocks == 0 {
		t.Skip("this file system does not report its size")
	}
	// Other programs write to the volume too, so only the order of magnitude can be compared.
	want := int64(volume.Bavail) * int64(volume.Bsize)
	if got, isKnown := FreeSpace(dir); !isKnown || got < want/16 || got/16 > want {
		t.Errorf("got %d, %v; want about %d, true", got, isKnown, want)
	}
}

func TestFreeSpaceIsUnknownWithoutAVolume(t *testing.T) {
	for _, dir := range []string{filepath.Join(t.TempDir(), "missing"), "/proc"} {
		if bytes, isKnown := FreeSpace(dir); isKnown {
			t.Errorf("%s has %d free bytes, want an unknown number", dir, bytes)
		}
	}
}
