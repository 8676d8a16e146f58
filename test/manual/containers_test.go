//go:build integration

package manual

import (
	"path"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// The scripts in the compose directory run the container guide on Docker. The tests in this file need no Docker engine.
// They check that the guide shows only commands that are tested and excerpts of real files.

const containerGuide = "docs/operations/containers.md"

// Every code block other than an sh block must be an excerpt of the file that the preceding line links to.
func TestContainerGuideQuotesItsFiles(t *testing.T) {
	for _, b := range blocksOf(readPage(t, containerGuide)) {
		if b.language == "sh" {
			continue
		}
		found := link.FindStringSubmatch(b.intro)
		if found == nil {
			t.Errorf("%s:%d: the line before this block links to no file", containerGuide, b.first)
			continue
		}
		file := path.Join(path.Dir(containerGuide), found[1])
		if !strings.Contains(readPage(t, file), strings.Join(b.lines, "\n")+"\n") {
			t.Errorf("%s:%d: this block differs from %s", containerGuide, b.first, file)
		}
	}
}

func TestContainerGuideSectionsAreRun(t *testing.T) {
	scripts, err := filepath.Glob("compose/*.sh")
	if err != nil {
		t.Fatal(err)
	}
	var text string
	for _, script := range scripts {
		text += readPage(t, "test/manual/"+filepath.ToSlash(script))
	}
	followed := append(captures(t, `(?m)^follow "(.*)"$`, text), "Kubernetes") // see TestKubernetesCommands
	for section := range strings.SplitSeq(readPage(t, containerGuide), "\n##") {
		title, body, _ := strings.Cut(strings.TrimLeft(section, "# "), "\n")
		if len(stepsOf(containerGuide, body)) > 0 && !slices.Contains(followed, title) {
			t.Errorf("no script in test/manual/compose runs the section %q", title)
		}
	}
}
