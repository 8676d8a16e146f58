package socket

import (
	"os"
	"strconv"
	"testing"

	"github.com/parley-mesh/parley/internal/control/socket/sockettest"
)

func TestGroupCountsOnlyWhileTheModeHolds(t *testing.T) {
	group, err := LookupGroup(strconv.Itoa(os.Getegid()))
	if err != nil {
		t.Fatal(err)
	}
	dir := sockettest.ShortDir(t)
	s, err := ListenFor(PathIn(dir, "n"), group)
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	if got := s.ClosedDir(); got != dir {
		t.Errorf("the closed directory is %q, want %q", got, dir)
	}
	if err := os.Chmod(s.Path, 0o666); err != nil || group.hasAccess(s.Path) {
		t.Errorf("a world-writable socket still counts as restricted to the group: %v", err)
	}
	if _, err := s.Restore(); err != nil || !group.hasAccess(s.Path) {
		t.Errorf("the mode is not restored: %v", err)
	}
}
