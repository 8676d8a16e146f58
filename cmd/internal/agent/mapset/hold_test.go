package mapset

import (
	"log/slog"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/parleytest"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func TestForbiddenReleaseTakesEffectOnceThePolicyAllowsIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node := parleytest.NewSecured(t).Start(parley.Config{Name: "a"})
		set := New(node.Cluster, friend.Of(node.Mail).Budget(), slog.New(slog.DiscardHandler))
		m, err := set.open(Spec{Name: "online", Owned: true})
		must(t, err)
		hold := func(key, value string) (release func()) {
			release, err := m.Hold(key, []byte(value))
			must(t, err)
			return release
		}
		usePolicy := func(line string) {
			must(t, os.WriteFile(filepath.Join(node.Cluster.Identity().Dir(), "policy"), []byte(line+"\n"), 0o600))
			must(t, node.Cluster.ReloadIdentity())
		}

		hold("shared", "1")
		releases := []func(){hold("gone", "1"), hold("shared", "2"), hold("back", "1")}
		usePolicy("node:b write online")
		for _, release := range releases {
			release()
		}
		time.Sleep(5 * time.Second)
		usePolicy("node:a write online")
		hold("back", "3")
		time.Sleep(2 * time.Second)
		for key, want := range map[string]string{"gone": "", "shared": "1", "back": "3"} {
			if got := string(m.Get(key)); got != want {
				t.Errorf("%s has %q, want %q", key, got, want)
			}
		}
	})
}
