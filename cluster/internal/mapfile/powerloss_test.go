package mapfile

import (
	"errors"
	"fmt"
	"strings"
	"syscall"
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/powerloss"
)

const damagedFile = "a damaged file, of which nothing is restored"

func (s *stored) describe() string {
	if s.file.damage != nil && s.Len() == 0 {
		return damagedFile
	}
	var text strings.Builder
	for _, key := range []string{"a", "b", "c"} {
		value, ok := s.Get(key)
		fmt.Fprintf(&text, "%s: %v, %d bytes; ", key, ok, len(value))
	}
	return text.String()
}

func TestPowerLossKeepsSavedChangesUnlessItLeavesAHole(t *testing.T) {
	root := t.TempDir()
	disk := powerloss.NewDisk(root)
	checker := powerloss.Check(t, disk, func(root string) string { return load(t, Path(root, "m", "plain")).describe() })
	// Zeros in front of later data look like damage to a synced frame, which may hide a deletion.
	checker.Tolerate = func(state string, crash powerloss.Crash) bool { return crash.HasHole && state == damagedFile }

	s := load(t, Path(root, "m", "plain"))
	s.file.disk = disk
	save := func(key string, size int, failing powerloss.Op) {
		t.Helper()
		before := s.describe()
		s.set(key, size)
		checker.Expect(before, s.describe())
		if failing != "" {
			disk.Fail = powerloss.FullDuring(failing)
			if err := s.file.Save(); !errors.Is(err, syscall.ENOSPC) {
				t.Fatalf("with a failing %s, got %v, want %v", failing, err, syscall.ENOSPC)
			}
			disk.Fail = nil
		}
		must(t, s.file.Save())
		checker.Expect(s.describe())
	}
	save("a", 1, powerloss.Rename) // creates the directory and the file
	save("b", 2, "")
	save("a", 1000, powerloss.Write)
	save("b", 3, powerloss.Sync)
	save("c", 2*slack, "")
	save("c", 4, "") // compacts the file
	if s.file.size > slack {
		t.Errorf("got a file of %d bytes, want a compacted one", s.file.size)
	}
	save("a", 5, "")
}
