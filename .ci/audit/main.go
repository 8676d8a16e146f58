// Command audit fails if a Go test was forgotten. Run it from the root of the repository:
//
//	audit [-nightly] DIR
//
// It finds the tests by parsing the source, so modules, build tags and platforms hide none of them.
// Each test must be recorded in a file DIR/*.passed, which the report command writes, or be listed
// in .ci/nightly.txt or .ci/exempt.txt. With -nightly, the tests in .ci/nightly.txt must have passed too.
package main

import (
	"errors"
	"flag"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"slices"
	"strings"
)

const (
	nightlyList = ".ci/nightly.txt"
	exemptList  = ".ci/exempt.txt"
)

func main() {
	isNightly := flag.Bool("nightly", false, "require the tests in "+nightlyList+" to have passed")
	flag.Parse()
	if flag.NArg() != 1 {
		fmt.Fprintln(os.Stderr, "usage: audit [-nightly] DIR")
		os.Exit(2)
	}
	if err := run(flag.Arg(0), *isNightly); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func run(results string, isNightly bool) error {
	output, err := exec.Command("git", "ls-files", "--cached", "--others", "--exclude-standard", "*_test.go").Output()
	if err != nil {
		return fmt.Errorf("git ls-files: %w", err)
	}
	repo := os.DirFS(".")
	tests, err := findTests(repo, strings.Fields(string(output)))
	if err != nil {
		return err
	}
	counts, err := audit(tests, repo, os.DirFS(results), isNightly)
	if err != nil {
		return err
	}
	fmt.Printf("%d tests: %d ran, %d are assigned to the nightly run, %d are exempt\n", len(tests), counts.passed, counts.nightly, counts.exempt)
	return nil
}

type tally struct {
	passed, nightly, exempt int
}

// audit returns an error that lists each forgotten test, and each list entry that matches no test.
func audit(tests []test, repo, results fs.FS, isNightly bool) (counts tally, err error) {
	passed, err := readPassed(results)
	if err != nil {
		return counts, err
	}
	nightly, nightlyErr := readList(repo, nightlyList, tests)
	exempt, exemptErr := readList(repo, exemptList, tests)
	problems := []error{nightlyErr, exemptErr}
	for _, t := range tests {
		switch {
		case passed[t.importPath+" "+t.name]:
			counts.passed++
		case exempt[t]:
			counts.exempt++
		case !nightly[t]:
			problems = append(problems, fmt.Errorf("%v did not pass in any step; make a step run it, or add it to %s", t, nightlyList))
		case isNightly:
			problems = append(problems, fmt.Errorf("%v is assigned to the nightly run, but did not pass in it", t))
		default:
			counts.nightly++
		}
	}
	return counts, errors.Join(problems...)
}

// readPassed merges the records of all steps, which may come from several machines.
func readPassed(results fs.FS) (map[string]bool, error) {
	files, err := fs.Glob(results, "*.passed")
	if err != nil {
		return nil, err
	}
	if len(files) == 0 {
		return nil, errors.New("no step has recorded any tests; to audit separate runs, give them the same PARLEY_TEST_RESULTS")
	}
	passed := make(map[string]bool)
	for _, file := range files {
		text, err := fs.ReadFile(results, file)
		if err != nil {
			return nil, err
		}
		for line := range strings.Lines(string(text)) {
			passed[strings.TrimSpace(line)] = true
		}
	}
	return passed, nil
}

// readList reads a file with one "DIRECTORY TestName" per line. Comments start with #.
// If some entries match no test, it returns the others along with an error.
func readList(repo fs.FS, file string, tests []test) (map[test]bool, error) {
	text, err := fs.ReadFile(repo, file)
	if err != nil {
		return nil, err
	}
	listed := make(map[test]bool)
	var stale []error
	for line := range strings.Lines(string(text)) {
		entry, _, _ := strings.Cut(line, "#")
		if entry = strings.TrimSpace(entry); entry == "" {
			continue
		}
		if i := slices.IndexFunc(tests, func(t test) bool { return t.String() == entry }); i >= 0 {
			listed[tests[i]] = true
		} else {
			stale = append(stale, fmt.Errorf("%s lists %q, which does not exist", file, entry))
		}
	}
	return listed, errors.Join(stale...)
}
