// Command report summarizes the output of "go test -json", which it reads from standard input.
// It prints a line for each package, the output of failed tests, and the reason for each skipped test.
// Unlike go test, it fails if no test ran.
//
// With -passed, it also records the tests that passed, for the audit command.
package main

import (
	"bufio"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"regexp"
	"slices"
	"strings"
)

// event is a line of "go test -json"; see "go doc test2json".
type event struct {
	Action, Package, Test, Output string
}

// testID identifies a test or subtest. An empty name stands for the package itself.
type testID struct {
	pkg, name string
}

// progress is the state of a test that has not finished.
type progress struct {
	output                        []string
	subtestPassed, subtestSkipped bool
}

type reporter struct {
	out     io.Writer // receives the summary
	passed  io.Writer // receives "PACKAGE TEST" for each top-level test that passed
	verbose bool

	running map[testID]*progress
	skipped []string
	sawTest bool
}

// location matches the file name and line number that precede a test's log message.
var location = regexp.MustCompile(`^\s*\S+\.go:\d+: `)

func main() {
	passed := flag.String("passed", os.DevNull, "append the tests that passed to this `file`")
	verbose := flag.Bool("v", false, "also print the output of tests that passed")
	flag.Parse()
	if err := run(*passed, *verbose); err != nil {
		fmt.Fprintln(os.Stderr, "report:", err)
		os.Exit(1)
	}
}

func run(passedFile string, verbose bool) error {
	passed, err := os.OpenFile(passedFile, os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o644)
	if err != nil {
		return err
	}
	r := reporter{out: os.Stdout, passed: passed, verbose: verbose}
	return errors.Join(r.read(os.Stdin), passed.Close())
}

func (r *reporter) read(events io.Reader) error {
	r.running = make(map[testID]*progress)
	lines := bufio.NewScanner(events)
	lines.Buffer(nil, 16<<20)
	for lines.Scan() {
		var e event
		if json.Unmarshal(lines.Bytes(), &e) != nil {
			fmt.Fprintln(r.out, lines.Text())
			continue
		}
		r.handle(e)
	}
	if err := lines.Err(); err != nil {
		return err
	}
	slices.Sort(r.skipped)
	r.print(r.skipped)
	if !r.sawTest {
		return errors.New("no test ran")
	}
	return nil
}

func (r *reporter) handle(e event) {
	id := testID{e.Package, e.Test}
	switch e.Action {
	case "build-output":
		fmt.Fprint(r.out, e.Output)
	case "output":
		if !strings.HasPrefix(e.Output, "=== ") {
			test := r.progressOf(id)
			test.output = append(test.output, e.Output)
		}
	case "pass", "skip", "fail":
		if e.Test == "" {
			r.finishPackage(id, e.Action)
		} else {
			r.finishTest(id, e.Action)
		}
		delete(r.running, id)
	}
}

func (r *reporter) progressOf(id testID) *progress {
	if r.running[id] == nil {
		r.running[id] = new(progress)
	}
	return r.running[id]
}

func (r *reporter) finishTest(id testID, action string) {
	r.sawTest = true
	test := r.progressOf(id)
	switch {
	case action == "skip":
		r.skipped = append(r.skipped, fmt.Sprintf("SKIP: %s %s: %s\n", id.pkg, id.name, skipReason(test.output)))
	case action == "fail" || r.verbose:
		r.print(test.output)
	}

	// go test reports a pass even if all subtests were skipped.
	if action == "pass" && test.subtestSkipped && !test.subtestPassed {
		action = "skip"
	}
	if top, _, isSubtest := strings.Cut(id.name, "/"); isSubtest {
		r.noteSubtest(id, top, action)
	} else if action == "pass" {
		fmt.Fprintln(r.passed, id.pkg, id.name)
	}
}

// noteSubtest records the result of a subtest in all of its ancestors, up to the top-level test.
func (r *reporter) noteSubtest(id testID, top, action string) {
	for id.name != top {
		id.name = id.name[:strings.LastIndex(id.name, "/")]
		ancestor := r.progressOf(id)
		ancestor.subtestPassed = ancestor.subtestPassed || action == "pass"
		ancestor.subtestSkipped = ancestor.subtestSkipped || action == "skip"
	}
}

func (r *reporter) finishPackage(id testID, action string) {
	output := r.progressOf(id).output
	switch {
	case action == "fail":
		// After a panic or a timeout, the explanation is in the output of a test that never finished.
		for other, test := range r.running {
			if other.pkg == id.pkg && other != id {
				r.print(test.output)
			}
		}
		r.print(output)
	case action == "pass" && len(output) > 0:
		r.print(output[len(output)-1:])
	}
}

func (r *reporter) print(lines []string) {
	fmt.Fprint(r.out, strings.Join(lines, ""))
}

// skipReason returns the last message that a skipped test logged.
func skipReason(output []string) string {
	for _, line := range slices.Backward(output) {
		if location.MatchString(line) {
			return strings.TrimSpace(location.ReplaceAllString(line, ""))
		}
	}
	return "no reason given"
}
