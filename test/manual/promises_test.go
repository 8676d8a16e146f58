//go:build integration

package manual

import (
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// readPage returns the contents of a file, with CRLF converted to LF. The path is relative to the module root.
func readPage(t *testing.T, path string) string {
	t.Helper()
	b, err := os.ReadFile(filepath.Join(root, filepath.FromSlash(path)))
	if err != nil {
		t.Fatal(err)
	}
	return strings.ReplaceAll(string(b), "\r\n", "\n")
}

func TestClaimsHaveTests(t *testing.T) {
	sameTitles(t, readPage(t, "SECURITY.md"), `(?m)^- (?:\*\*)?([^.]+)`, securityClaims)
	for title, tests := range securityClaims {
		testsExist(t, title, tests)
		someTestIsInGate(t, title, tests)
	}
}

func TestPromisesHaveTests(t *testing.T) {
	_, table, _ := strings.Cut(readPage(t, "docs/reference/delivery.md"), "\n## Under faults\n")
	sameTitles(t, table, `(?m)^\| (\w[^|]*) \|`, deliveryClaims)
	for title, cells := range deliveryClaims {
		for _, cell := range cells {
			testsExist(t, title, strings.Fields(cell))
			someTestIsInGate(t, title, strings.Fields(cell))
		}
	}
}

// sameTitles fails unless the titles that pattern finds in page are the keys of claims.
func sameTitles[T any](t *testing.T, page, pattern string, claims map[string]T) {
	t.Helper()
	unused := maps.Clone(claims)
	for _, found := range regexp.MustCompile(pattern).FindAllStringSubmatch(page, -1) {
		if _, ok := claims[found[1]]; !ok {
			t.Errorf("claims_test.go has no tests for %q", found[1])
		}
		delete(unused, found[1])
	}
	for title := range unused {
		t.Errorf("the page does not claim %q", title)
	}
}

func testsExist(t *testing.T, title string, tests []string) {
	t.Helper()
	if len(tests) == 0 {
		t.Errorf("%s: no test is listed", title)
	}
	for _, test := range tests {
		dir, name, _ := strings.Cut(test, ".")
		files, _ := filepath.Glob(filepath.Join(root, dir, "*_test.go"))
		if test != noPromise && !slices.ContainsFunc(files, func(file string) bool {
			return strings.Contains(readPage(t, dir+"/"+filepath.Base(file)), "func "+name+"(t *testing.T)")
		}) {
			t.Errorf("%s: test %s does not exist", title, test)
		}
	}
}

// someTestIsInGate fails if all tests of a claim are assigned to the nightly run. The gate's audit ensures that every
// other test runs.
func someTestIsInGate(t *testing.T, title string, tests []string) {
	t.Helper()
	nightly := strings.Split(readPage(t, ".ci/nightly.txt"), "\n")
	isInGate := func(test string) bool { return !slices.Contains(nightly, strings.Replace(test, ".", " ", 1)) }
	if !slices.ContainsFunc(tests, isInGate) {
		t.Errorf("%s: only the nightly run has the tests %v; add a quick one", title, tests)
	}
}
