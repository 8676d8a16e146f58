package mapset

import (
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/limit/budget"
	"github.com/parley-mesh/parley/parleytest"
)

const testGrace = 10 * time.Second

func openAt(t *testing.T, node *cluster.Node, text string) *Map {
	spec, err := ParseSpec(text)
	must(t, err)
	m, err := New(node, budget.New(1<<30), slog.New(slog.DiscardHandler)).open(spec)
	must(t, err)
	return m
}

// watchAgain starts a watch. The returned function sleeps, and then checks what the watch has yielded since the
// previous call.
func watchAgain(t *testing.T, m *Map) (yields func(within time.Duration, want ...string)) {
	lines := make(chan string, 100)
	go func() {
		for e := range m.WatchAgain(t.Context(), "", testGrace) {
			if e.Ready {
				lines <- "ready"
			} else {
				lines <- fmt.Sprintf("%s=%s", e.Key, []byte(e.Value))
			}
		}
	}()
	return func(within time.Duration, want ...string) {
		t.Helper()
		time.Sleep(within)
		var got []string
		for len(lines) > 0 {
			got = append(got, <-lines)
		}
		if !slices.Equal(got, want) {
			t.Errorf("the watch of %s yields %q, want %q", m.spec, got, want)
		}
	}
}

func TestWatchAgainWhileTheSeedsAreSilent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := parleytest.New(t)
		must(t, openAt(t, c.StartBare(cluster.Config{Name: "seed"}), "flags").Set("far", []byte("1")))
		cfg := c.BareConfig(cluster.Config{Name: "a"})
		c.Cut("seed")
		node, err := cluster.Start(cfg)
		must(t, err)
		c.Adopt(node)
		m := openAt(t, node, "flags")
		flags, online, sessions := watchAgain(t, m), watchAgain(t, openAt(t, node, "online:owned")), watchAgain(t, openAt(t, node, "sessions:1h"))
		online(testGrace+time.Second, "ready")
		sessions(0, "ready")
		flags(time.Minute)
		must(t, m.Set("near", []byte("2")))
		flags(time.Second, "near=2")
		c.Heal()
		flags(time.Minute, "far=1", "ready")
	})
}

func TestWatchAgainAtTheFirstNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := parleytest.New(t)
		c.StartBare(cluster.Config{Name: "first"})
		must(t, openAt(t, c.StartBare(cluster.Config{Name: "b"}), "flags").Set("far", []byte("1")))
		c.Stop("first")
		time.Sleep(time.Minute)
		cfg := c.BareConfig(cluster.Config{Name: "first"})
		cfg.RetryJoin = nil
		first, err := cluster.Start(cfg)
		must(t, err)
		c.Adopt(first)
		watchAgain(t, openAt(t, first, "flags"))(time.Minute, "far=1", "ready")
	})
}

func TestWatchAgainAtAReaderWithoutAWriter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node := parleytest.NewSecured(t).StartBare(cluster.Config{Name: "a"})
		must(t, os.WriteFile(filepath.Join(node.Identity().Dir(), "policy"), []byte("node:b write flags\nnode:b write online\n"), 0o600))
		must(t, node.ReloadIdentity())
		flags, online := watchAgain(t, openAt(t, node, "flags")), watchAgain(t, openAt(t, node, "online:owned"))
		online(testGrace+time.Second, "ready")
		flags(time.Minute)
	})
}

// The client is slow, so that the keys change after the copy has settled and before the last pass.
func TestWatchAgainAtASoleNodeMissesNoChange(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := openAt(t, parleytest.New(t).StartBare(cluster.Config{Name: "a"}), "flags")
		for _, key := range []string{"changed", "gone", "kept"} {
			must(t, m.Set(key, []byte("1")))
		}
		var got []string
		for e, err := range m.WatchAgain(t.Context(), "", testGrace) {
			must(t, err)
			if e.Ready {
				break
			}
			if got = append(got, e.Key+"="+string(e.Value)); len(got) == 3 {
				time.Sleep(2 * testGrace)
				must(t, m.Set("changed", []byte("2")))
				must(t, m.Delete("gone"))
			}
		}
		if want := []string{"changed=2", "gone="}; !slices.Equal(got[3:], want) {
			t.Errorf("the watch yields %q, want three keys and %q", got, want)
		}
	})
}
