// Command report summarizes the output of "go test -json", which it reads from standard input.
// It prints a line for each package, the output of failed tests, and the reason for each skipped test.
// Unlike go test, it fails if no test ran.
//
// With -passed, it also records the tests that passed, for the audit command. With -failed, it records a line for each
// failure, which .ci/run repeats at the end of its long output.
package main

import (
	"bufio"
	"cmp"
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
	hasFailedChild                bool // a subtest, or a test of this package, has been recorded as failed
}

type reporter struct {
	out     io.Writer // receives the summary
	passed  io.Writer // receives "PACKAGE TEST" for each top-level test that passed
	failed  io.Writer // receives a line for each failure, with its likely reason
	verbose bool

	running map[testID]*progress
	skipped []string
	sawTest bool
}

// location matches the file name and line number that precede a test's log message.
var location = regexp.MustCompile(`^\s*\S+\.go:\d+: `)

// crash matches the first line of a report from the runtime or the race detector,
// and the line in which go test reports a killed binary.
var crash = regexp.MustCompile(`^(signal: |panic: |fatal error: |SIG[A-Z]+: |WARNING: DATA RACE|ThreadSanitizer)`)

// leak matches the first line of a report from testwait.Main.
var leak = regexp.MustCompile(`^goroutine leak: `)

// verdict matches empty lines and the result lines that go test prints for a test or package.
var verdict = regexp.MustCompile(`^(PASS|FAIL(\s.*)?|--- FAIL: .*|)$`)

func main() {
	passed := flag.String("passed", os.DevNull, "append the tests that passed to this `file`")
	failed := flag.String("failed", os.DevNull, "append a line for each failure to this `file`")
	verbose := flag.Bool("v", false, "also print the output of tests that passed")
	flag.Parse()
	if err := run(*passed, *failed, *verbose); err != nil {
		fmt.Fprintln(os.Stderr, "report:", err)
		os.Exit(1)
	}
}

func run(passedFile, failedFile string, verbose bool) error {
	const appending = os.O_WRONLY | os.O_CREATE | os.O_APPEND
	passed, err := os.OpenFile(passedFile, appending, 0o644)
	if err != nil {
		return err
	}
	failed, err := os.OpenFile(failedFile, appending, 0o644)
	if err != nil {
		return errors.Join(err, passed.Close())
	}
	r := reporter{out: os.Stdout, passed: passed, failed: failed, verbose: verbose}
	return errors.Join(r.read(os.Stdin), passed.Close(), failed.Close())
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
	if action == "fail" {
		r.recordFailure(id)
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
				if slices.ContainsFunc(test.output, crash.MatchString) {
					r.recordFailure(other)
				}
			}
		}
		r.print(output)
		r.recordFailure(id)
	case action == "pass" && len(output) > 0:
		r.print(output[len(output)-1:])
	}
}

// recordFailure records a failed test or package, unless one of its parts has already been recorded.
func (r *reporter) recordFailure(id testID) {
	if test := r.progressOf(id); !test.hasFailedChild {
		fmt.Fprintf(r.failed, "FAIL: %s: %.300s\n", strings.TrimSpace(id.pkg+" "+id.name), failureReason(test.output))
	}
	r.progressOf(testID{pkg: id.pkg}).hasFailedChild = true
	for i, c := range id.name {
		if c == '/' {
			r.progressOf(testID{id.pkg, id.name[:i]}).hasFailedChild = true
		}
	}
}

// failureReason returns the line of a failed test's output that is most likely to explain the failure.
func failureReason(output []string) string {
	if i := slices.IndexFunc(output, crash.MatchString); i >= 0 {
		return strings.TrimSpace(output[i])
	}
	if i := slices.IndexFunc(output, leak.MatchString); i >= 0 {
		// The next line identifies the first goroutine.
		lines := strings.Join(output[i:min(i+2, len(output))], "")
		return strings.ReplaceAll(strings.TrimSpace(lines), "\n", " ")
	}
	return cmp.Or(strings.TrimSpace(lastMessage(output)), lastOutput(output), "see the output of its step")
}

// lastOutput returns the last line that is not a verdict of go test, or "".
func lastOutput(output []string) string {
	for _, line := range slices.Backward(output) {
		text := strings.TrimSpace(line)
		if !verdict.MatchString(text) {
			return text
		}
	}
	return ""
}

func (r *reporter) print(lines []string) {
	fmt.Fprint(r.out, strings.Join(lines, ""))
}

// skipReason returns the last message that a skipped test logged.
func skipReason(output []string) string {
	return cmp.Or(strings.TrimSpace(location.ReplaceAllString(lastMessage(output), "")), "no reason given")
}

// lastMessage returns the first line of the last message that a test logged, with its location, or "".
func lastMessage(output []string) string {
	for _, line := range slices.Backward(output) {
		if location.MatchString(line) {
			return line
		}
	}
	return ""
}
