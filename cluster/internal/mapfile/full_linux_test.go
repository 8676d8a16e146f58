package mapfile

import (
	"bytes"
	"errors"
	"syscall"
	"testing"
)

// A limit on the size of files ends a write midway, as a full disk does. It is far above what other files of the
// process have, and no test runs beside this one.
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
