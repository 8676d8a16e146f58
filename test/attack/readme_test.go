//go:build integration

package attack

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// The table in README.md must list every test in this package, and only tests that exist.
func TestReadme(t *testing.T) {
	t.Parallel()
	readme, err := os.ReadFile("README.md")
	if err != nil {
		t.Fatal(err)
	}
	tests := make(map[string]map[string]bool) // by directory
	named := map[string]bool{"TestMain": true, "TestReadme": true}
	for line := range strings.Lines(string(readme)) {
		if !strings.HasPrefix(line, "|") {
			continue
		}
		dir := "."
		for _, quoted := range regexp.MustCompile("`([^`]+)`").FindAllStringSubmatch(line, -1) {
			name := quoted[1]
			if !strings.HasPrefix(name, "Test") {
				dir = filepath.Join("..", "..", name) // applies to the test names that follow
				continue
			}
			if tests[dir] == nil {
				tests[dir] = testsIn(t, dir)
			}
			if !tests[dir][name] {
				t.Errorf("there is no %s in %s", name, dir)
			}
			named[name] = true
		}
	}
	for name := range testsIn(t, ".") {
		if !named[name] {
			t.Errorf("%s is not in the table", name)
		}
	}
}

func testsIn(t *testing.T, dir string) map[string]bool {
	t.Helper()
	files, err := filepath.Glob(filepath.Join(dir, "*_test.go"))
	if err != nil {
		t.Fatal(err)
	}
	tests := make(map[string]bool)
	for _, file := range files {
		b, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		for _, found := range regexp.MustCompile(`(?m)^func (Test\w+)\(t \*testing\.T\)`).FindAllSubmatch(b, -1) {
			tests[string(found[1])] = true
		}
	}
	return tests
}
