package architecture

import (
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// The page names a file by the end of its path, as in `dial/direct.go`.
func TestFilesOfThePageExist(t *testing.T) {
	page, err := os.ReadFile("../../ARCHITECTURE.md")
	if err != nil {
		t.Fatal(err)
	}
	named := regexp.MustCompile("`([a-z_/]+\\.go)`").FindAllStringSubmatch(string(page), -1)
	if len(named) == 0 {
		t.Fatal("ARCHITECTURE.md names no file")
	}
	all := files(t, "../..")
	for _, name := range named {
		if !slices.ContainsFunc(all, func(f goFile) bool { return strings.HasSuffix("/"+f.path, "/"+name[1]) }) {
			t.Errorf("ARCHITECTURE.md names %s, which does not exist", name[1])
		}
	}
}
