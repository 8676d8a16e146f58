package server

import (
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// The program of a release talks to today's agent while a machine is upgraded.
func TestSocketRoutesOfReleases(t *testing.T) {
	releases, _ := filepath.Glob("../../../../test/released/testdata/*")
	if len(releases) == 0 {
		t.Fatal("found no release")
	}
	fill := strings.NewReplacer("{", "", "}", "")
	for _, release := range releases {
		if filepath.Ext(release) != "" { // a file beside the releases' folders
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
