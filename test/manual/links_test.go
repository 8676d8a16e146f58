//go:build integration

package manual

import (
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

var (
	link        = regexp.MustCompile(`\]\(([^)\s]+)[)]`)
	heading     = regexp.MustCompile(`(?m)^#+ (.*)`)
	fencedCode  = regexp.MustCompile("(?s)```.*?```")
	punctuation = regexp.MustCompile(`[^\pL\pN _-]`)
)

// Every relative link must point to an existing file and, if it has an anchor, to a heading in that file.
func TestLinksResolve(t *testing.T) {
	for _, page := range markdownFiles(t) {
		for _, target := range linksOf(t, page) {
			file, anchor, _ := strings.Cut(target, "#")
			if _, err := os.Stat(filepath.Join(root, filepath.FromSlash(file))); err != nil {
				t.Errorf("%s: %v", page, err)
				continue
			}
			if anchor != "" && !slices.Contains(anchorsOf(readPage(t, file)), anchor) {
				t.Errorf("%s: %s has no heading for #%s", page, file, anchor)
			}
		}
	}
}

func TestIndexListsEveryPage(t *testing.T) {
	listed := linksOf(t, "docs/README.md")
	for _, page := range allPages(t) {
		if path.Base(page) != "README.md" && !slices.Contains(listed, page) {
			t.Errorf("docs/README.md has no link to %s", page)
		}
	}
}

func markdownFiles(t *testing.T) []string {
	t.Helper()
	files := allPages(t)
	for _, folder := range []string{"bench", "clients", "examples", "test"} {
		for _, pattern := range []string{"*.md", "*/*.md"} {
			found, err := fs.Glob(os.DirFS(root), path.Join(folder, pattern))
			if err != nil {
				t.Fatal(err)
			}
			files = append(files, found...)
		}
	}
	return files
}

// linksOf returns the targets of a page's relative links, as paths from the repository root.
func linksOf(t *testing.T, page string) (targets []string) {
	t.Helper()
	for _, found := range link.FindAllStringSubmatch(fencedCode.ReplaceAllString(readPage(t, page), ""), -1) {
		switch target := found[1]; {
		case strings.Contains(target, "://"):
		case strings.HasPrefix(target, "#"):
			targets = append(targets, page+target)
		default:
			targets = append(targets, path.Join(path.Dir(page), target))
		}
	}
	return targets
}

// anchorsOf returns the anchors that GitHub gives to the headings of a page.
func anchorsOf(text string) (anchors []string) {
	for _, found := range heading.FindAllStringSubmatch(fencedCode.ReplaceAllString(text, ""), -1) {
		words := punctuation.ReplaceAllString(strings.ToLower(found[1]), "")
		anchors = append(anchors, strings.ReplaceAll(words, " ", "-"))
	}
	return anchors
}
