package server

import (
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// During an upgrade, the command of an older release talks to the current agent.
func TestSocketRoutesOfReleases(t *testing.T) {
	releases, _ := filepath.Glob("../../../../test/released/testdata/*")
	if len(releases) == 0 {
		t.Fatal("found no release")
	}
	fill := strings.NewReplacer("{", "", "}", "")
	for _, release := range releases {
		if filepath.Ext(release) != "" { // a file, not a release directory
			continue
		}
		list, err := os.ReadFile(filepath.Join(release, "socket.txt"))
		if len(list) == 0 {
			t.Fatalf("%s lists no routes: %v", release, err)
		}
		for line := range strings.Lines(string(list)) {
			method, path, _ := strings.Cut(strings.TrimSpace(line), " ")
			c := &apiCall{r: httptest.NewRequest(method, fill.Replace(path), nil)}
			c.findRoute()
			if c.route.handle == nil {
				t.Errorf("the control socket has lost %s %s, which %s had", method, path, filepath.Base(release))
			}
		}
	}
}
