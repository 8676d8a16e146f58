//go:build integration

package compose_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// .dockerignore excludes everything by default, so it must list each top-level directory that cmd/parley imports from.
func TestBuildContext(t *testing.T) {
	const module = "github.com/parley-mesh/parley/"
	ignore, err := os.ReadFile(filepath.Join("..", "..", "..", ".dockerignore"))
	if err != nil {
		t.Fatal(err)
	}
	patterns := strings.Fields(string(ignore))
	list := exec.Command("go", "list", "-deps", "./cmd/parley")
	list.Dir = filepath.Join("..", "..", "..")
	packages, err := list.Output()
	if err != nil {
		t.Fatal(err)
	}
	count := 0
	for p := range strings.FieldsSeq(string(packages)) {
		if own, ok := strings.CutPrefix(p, module); ok {
			count++
			topDir, _, _ := strings.Cut(own, "/")
			if !slices.Contains(patterns, "!"+topDir) {
				t.Errorf("%s is not in the build context: .dockerignore has no !%s", own, topDir)
			}
		}
	}
	if count < 5 {
		t.Errorf("found %d packages of this module, want at least 5; go list printed %q", count, packages)
	}
}
