package mapfile

import (
	"bytes"
	"errors"
	"syscall"
	"testing"
)

// A file size limit interrupts a write, as a full disk does. The limit is far above the size of the process's other
// files, and no test runs in parallel with this one.
func TestFullDiskKeepsTheFile(t *testing.T) {
	s := load(t, newPath(t))
	s.set("a", 1)
	before := s.save()

	var limit syscall.Rlimit
	must(t, syscall.Getrlimit(syscall.RLIMIT_FSIZE, &limit))
	must(t, syscall.Setrlimit(syscall.RLIMIT_FSIZE, &syscall.Rlimit{Cur: 4 << 20, Max: limit.Max}))
	s.set("b", 5<<20)
	err := s.file.Save()
	must(t, syscall.Setrlimit(syscall.RLIMIT_FSIZE, &limit))
	if !errors.Is(err, syscall.EFBIG) || load(t, s.file.path).Len() != 1 {
		t.Fatalf("got %v, want EFBIG and the earlier key still on disk", err)
	}
	if !bytes.HasPrefix(s.save(), before) {
		t.Error("the retry rewrote the file, which needs space for a second copy")
	}
	s.wantOnDisk()
}
