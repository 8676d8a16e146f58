package architecture

import (
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"testing"
)

var testVariable = regexp.MustCompile(`PARLEY_TEST_[A-Z_]+`)

// releasedVariables are read by the test binaries of older releases, which the current tests start as workers.
var releasedVariables = []string{"PARLEY_TEST_FAULTS_WORKER", "PARLEY_TEST_ROLE_"}

func TestVariablesOfTestsAreListed(t *testing.T) {
	listed := variablesIn(t, "test/README.md")
	sources := []string{"Makefile", ".ci/run", ".ci/clients", ".ci/sim", ".ci/stress"}
	for _, f := range files(t, "../..") {
		sources = append(sources, f.path)
	}
	unused := maps.Clone(listed)
	for _, file := range sources {
		for name := range variablesIn(t, file) {
			delete(unused, name)
			if !listed[name] && !slices.Contains(releasedVariables, name) {
				t.Errorf("%s uses %s; use a flag, or a variable that test/README.md lists", file, name)
			}
		}
	}
	for name := range unused {
		t.Errorf("test/README.md lists %s, which nothing uses", name)
	}
}

func variablesIn(t *testing.T, file string) map[string]bool {
	text, err := os.ReadFile(filepath.Join("../..", file))
	if err != nil {
		t.Fatal(err)
	}
	names := make(map[string]bool)
	for _, name := range testVariable.FindAllString(string(text), -1) {
		names[name] = true
	}
	return names
}
