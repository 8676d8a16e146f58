package identity

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/auth/pki"
	"github.com/parley-mesh/parley/internal/friend"
)

func TestPeriodChangesWhenClockCrossesABound(t *testing.T) {
	now := time.Unix(1_800_000_000, 0)
	for shift, ends := range map[time.Duration]bool{0: false, 59 * time.Minute: false, -59 * time.Minute: false, time.Hour: true, -61 * time.Minute: true} {
		var p period
		p.noteBounds(now, now.Add(-48*time.Hour), now.Add(48*time.Hour))
		p.noteBounds(now, now.Add(-time.Hour), now.Add(time.Hour))
		p.noteBounds(now, time.Time{}, now.Add(2*time.Hour))
		before := p.current(now)
		after := p.current(now.Add(shift))
		if (after != before) != ends || p.current(now.Add(shift)) != after {
			t.Errorf("after a clock shift of %v: got period %d before and %d after, want one change if and only if a bound was crossed", shift, before, after)
		}
	}
}

func TestReloadOfUnchangedFilesParsesNothing(t *testing.T) {
	_, dirs := issueNodes(t, "shop", "node")
	id := load(t, dirs["node"])
	reload := func() {
		if _, err := id.Reload(); err != nil {
			t.Fatal(err)
		}
	}
	reload()
	states := id.generations.Load()
	reload()
	if id.generations.Load() != states {
		t.Error("the files were parsed again")
	}
	if err := os.WriteFile(filepath.Join(dirs["node"], pki.FileRevoked), []byte("node:other\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	reload()
	if _, err := friend.Of(id).Known("other 1"); !errors.Is(err, ErrRevoked) {
		t.Errorf("after the file changed: got %v, want ErrRevoked", err)
	}
}
