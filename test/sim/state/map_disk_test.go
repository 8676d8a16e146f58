//go:build integration

package state

import (
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/cluster"
)

// bareWithDisk starts a node that keeps its data directory when it restarts.
func (w *world) bareWithDisk(name string) *parley.Node {
	return w.Start(parley.Config{Name: name, DataDir: filepath.Join(w.dir, name), Logger: slog.New(slog.NewTextHandler(w.log, nil))})
}

func (w *world) mapFiles(name string) []string {
	paths, err := filepath.Glob(filepath.Join(w.dir, name, "maps", "*"))
	must(w.t, err)
	return paths
}

func TestMapSurvivesRestartOfAllNodes(t *testing.T) {
	for name, options := range map[string]parley.MapOptions{"plain": {}, "aged": {MaxAge: time.Hour}} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(t *testing.T, w *world) {
				start := func(name string) node { return w.openFlags(w.bareWithDisk(name), options) }
				a, old := start("a"), start("old")
				must(t, a.flags.Set("kept", "1"))
				must(t, a.flags.Set("deleted", "1"))
				w.within(5*time.Second, "both have the keys", hasExactly("deleted:1 kept:1", old))
				w.Stop("old")
				must(t, a.flags.Delete("deleted"))
				w.Stop("a")

				old = start("old")
				w.within(0, "the file is loaded immediately", hasExactly("deleted:1 kept:1", old))
				a = start("a")
				watched := w.follow(a.flags, "")
				w.within(5*time.Second, "the deletion wins", hasExactly("kept:1", a, old))
				watched("kept=1 ready")
			})
		})
	}
}

func TestFileOfAMapIsNeverDestroyed(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		n := w.bareWithDisk("a")
		for _, options := range []parley.MapOptions{{}, aMinute, ownedKeys} {
			m := w.openFlags(n, options)
			w.within(0, "a map with other options starts empty", hasExactly("", m))
			must(t, m.flags.Set("k", options.MaxAge.String()))
			must(t, m.flags.Close())
		}
		w.within(time.Second, "a warning", w.hasLogged("was stored with different options"))
		plain := w.openFlags(n, parley.MapOptions{})
		w.within(0, "the first file is unchanged", hasExactly("k:0s", plain))

		path := w.mapFiles("a")[1]
		must(t, os.WriteFile(path, []byte("parley-map 2\n"), 0o600))
		if _, err := parley.ShareMap[string](n, "flags"); !errors.Is(err, cluster.ErrShared) {
			t.Errorf("sharing the name twice returned %v, want ErrShared", err)
		}
		must(t, plain.flags.Close()) // Close repairs the file
		must(t, os.WriteFile(path, []byte("parley-map 2\n"), 0o600))
		if _, err := parley.ShareMap[string](n, "flags"); err == nil || !strings.Contains(err.Error(), path+": the file was written by a newer release") {
			t.Errorf("opening a newer release's file returned %v, want an error that says so", err)
		}

		must(t, os.WriteFile(path, []byte("damage"), 0o600))
		w.openFlags(n, parley.MapOptions{})
		w.within(time.Second, "a warning", w.hasLogged("damaged file aside"))
		if aside := w.mapFiles("a")[1]; aside == path || string(readFile(t, aside)) != "damage" {
			t.Errorf("got the files %v, want the damaged one moved aside", w.mapFiles("a"))
		}
	})
}

func TestCloseFailsIfMapCannotBeStored(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		n := w.bareWithDisk("a")
		must(t, os.WriteFile(filepath.Join(w.dir, "a", "maps"), nil, 0o600))
		m := w.openFlags(n, parley.MapOptions{}).flags
		must(t, m.Set("k", "v"))
		if err := m.Close(); err == nil || !strings.Contains(err.Error(), "has free space") {
			t.Errorf("Close returned %v, want a storage error", err)
		}
		must(t, m.Close())
		must(t, w.openFlags(n, parley.MapOptions{}).flags.Set("k", "v"))
		if err := n.Shutdown(w.timeout(time.Minute)); err == nil || !strings.Contains(err.Error(), "has free space") {
			t.Errorf("Shutdown returned %v, want a storage error", err)
		}
	})
}
