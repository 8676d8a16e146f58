//go:build integration

package manual

import (
	"io/fs"
	"os"
	"regexp"
	"strings"
	"testing"
)

// namedLimit matches the declaration of a limit that a node reports with its usage.
var namedLimit = regexp.MustCompile(`meter\.(?:Bytes|Count)\("(\w+)"|\{Name: "(\w+)", (?:Unit|Used):`)

// "parley doctor" names a nearly full limit and refers to the limits page, so the page must list every such name.
func TestLimitsPageNamesEveryReportedLimit(t *testing.T) {
	page := readPage(t, "docs/reference/limits.md")
	found := 0
	err := fs.WalkDir(os.DirFS(root), ".", func(path string, _ fs.DirEntry, err error) error {
		if err != nil || !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go") {
			return err
		}
		for _, match := range namedLimit.FindAllStringSubmatch(readPage(t, path), -1) {
			found++
			if name := match[1] + match[2]; !strings.Contains(page, "`"+name+"`") {
				t.Errorf("the limits page does not mention %s, which %s declares", name, path)
			}
		}
		return nil
	})
	if err != nil || found == 0 {
		t.Fatalf("found %d limits in the source, with the error %v", found, err)
	}
}
