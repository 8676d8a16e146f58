//go:build integration

package manual

import (
	"fmt"
	"io/fs"
	"os"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
)

// A step is one action that a page asks its reader to take. There are three kinds:
//
//   - A command: a line of an sh block, or a line after a prompt in a console block.
//   - A file to save: a block that follows a line that ends in "as `FILE`:".
//   - Output to check in another terminal: a console block without a prompt.
type step struct {
	where string // page and line number
	host  string // from a prompt such as "host1$", or else from "on host1" in the line before the block

	command string
	comment string
	file    string

	lines   []string // the output that the page shows, or the content of the file
	compare bool     // false for an sh block, which shows no output
}

var (
	fence       = regexp.MustCompile("(?m)^[ \\t]*```")
	prompt      = regexp.MustCompile(`^(\w*)\$ (.*)`)
	saveAs      = regexp.MustCompile("as `([^`]+)`:$")
	onHost      = regexp.MustCompile(`\bon (host\d)\b`)
	exitComment = regexp.MustCompile(`^exit (\d+)`)
)

// exitCode returns the exit code that a comment such as "# exit 3" specifies for the command, or 0.
func (s step) exitCode() int {
	found := exitComment.FindStringSubmatch(s.comment)
	if found == nil {
		return 0
	}
	code, _ := strconv.Atoi(found[1])
	return code
}

// repeatMark, in a command's comment, means that the shown output appears only after an earlier step has taken effect.
// The test retries such a command.
const repeatMark = "after a moment"

func (s step) repeats() bool { return strings.Contains(s.comment, repeatMark) }

// A block is a fenced code block.
type block struct {
	language string
	intro    string // the last line of text before the block
	first    int    // the line number of the block's first line of content
	lines    []string
}

// host returns the machine that the line before the block mentions, as in "on host1", or "".
func (b block) host() string {
	found := onHost.FindStringSubmatch(b.intro)
	if found == nil {
		return ""
	}
	return found[1]
}

func blocksOf(text string) (blocks []block) {
	var open *block
	var intro, indent string
	for i, line := range strings.Split(text, "\n") {
		before, language, isFence := strings.Cut(line, "```")
		isFence = isFence && strings.TrimSpace(before) == ""
		switch {
		case isFence && open == nil:
			open = &block{language: language, intro: intro, first: i + 2}
			indent = before
		case isFence:
			blocks = append(blocks, *open)
			open = nil
			intro = ""
		case open != nil:
			open.lines = append(open.lines, strings.TrimPrefix(line, indent))
		case line != "":
			intro = line
		}
	}
	return blocks
}

// stepsOf returns the steps in the text of a page.
func stepsOf(page, text string) (steps []step) {
	for _, b := range blocksOf(text) {
		found := saveAs.FindStringSubmatch(b.intro)
		switch {
		case b.language == "console" || b.language == "sh":
			steps = append(steps, b.commands(page)...)
		case found != nil:
			where := fmt.Sprint(page, ":", b.first)
			steps = append(steps, step{where: where, host: b.host(), file: found[1], lines: b.lines})
		}
	}
	return steps
}

func (b block) commands(page string) (steps []step) {
	for i := 0; i < len(b.lines); i++ {
		next := step{where: fmt.Sprint(page, ":", b.first+i), host: b.host(), compare: b.language == "console"}
		line := b.lines[i]
		found := prompt.FindStringSubmatch(line)
		switch {
		case next.compare && found != nil:
			next.host, line = found[1], found[2]
		case next.compare:
			if len(steps) == 0 {
				steps = append(steps, next)
			}
			last := &steps[len(steps)-1]
			last.lines = append(last.lines, line)
			continue
		case line == "" || strings.HasPrefix(line, "#"):
			continue
		}
		for strings.HasSuffix(line, `\`) && i+1 < len(b.lines) {
			i++
			line = strings.TrimSuffix(line, `\`) + strings.TrimSpace(b.lines[i])
		}
		command, comment, _ := strings.Cut(line, " # ")
		next.command, next.comment = strings.TrimSpace(command), comment
		steps = append(steps, next)
	}
	return steps
}

// allPages returns the paths of the manual's pages, relative to the module root.
func allPages(t *testing.T) (pages []string) {
	t.Helper()
	for _, pattern := range []string{"*.md", "docs/*.md", "docs/*/*.md"} {
		found, err := fs.Glob(os.DirFS(root), pattern)
		if err != nil || len(found) == 0 {
			t.Fatalf("%s: %v, %v", pattern, found, err)
		}
		pages = append(pages, found...)
	}
	return pages
}

func TestStepsOfAPage(t *testing.T) {
	text := strings.ReplaceAll(`Save this on host2 as 'job.py':

'''python
print(1)
'''

1. In a list:

   '''console
   host1$ one \
     two   # exit 3: a typo
   first
   $ three
   '''

'''console
seen elsewhere
'''
'''sh
# a remark
four
'''
'''text
$ no command
'''
`, "'", "`")
	want := []step{
		{where: "p:4", host: "host2", file: "job.py", lines: []string{"print(1)"}},
		{where: "p:10", host: "host1", command: "one two", comment: "exit 3: a typo", lines: []string{"first"}, compare: true},
		{where: "p:13", command: "three", compare: true},
		{where: "p:17", lines: []string{"seen elsewhere"}, compare: true},
		{where: "p:21", command: "four"},
	}
	got := stepsOf("p", text)
	if !reflect.DeepEqual(got, want) {
		t.Fatalf("got  %+v\nwant %+v", got, want)
	}
	if got[1].exitCode() != 3 || got[2].exitCode() != 0 {
		t.Errorf("got exit codes %d and %d, want 3 and 0", got[1].exitCode(), got[2].exitCode())
	}
}

// The tests run only console and sh blocks, so they would silently skip commands in an unclosed block or in a block
// with another language tag.
func TestAllCommandBlocksAreRunnable(t *testing.T) {
	for _, page := range allPages(t) {
		text := readPage(t, page)
		blocks := blocksOf(text)
		if len(fence.FindAllString(text, -1)) != 2*len(blocks) {
			t.Errorf("%s: a block is not closed", page)
		}
		if page == "docs/reference/commands.md" {
			continue // cmd/parley runs the examples of the help
		}
		for _, b := range blocks {
			if page == "docs/clients/python-javascript.md" && b.language == "shell-session" {
				continue // test/interop/clients runs the JavaScript examples
			}
			isShell := slices.Contains([]string{"bash", "shell", "zsh", "shell-session"}, b.language)
			if isShell || b.language != "console" && slices.ContainsFunc(b.lines, prompt.MatchString) {
				t.Errorf("%s:%d: no test runs this block; make it a console or an sh block", page, b.first)
			}
		}
	}
}
