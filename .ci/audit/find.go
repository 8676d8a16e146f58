package main

import (
	"errors"
	"fmt"
	"go/ast"
	"go/doc"
	"go/parser"
	"go/token"
	"io/fs"
	"path"
	"regexp"
	"slices"
	"strings"
)

// A test is a top-level test, a fuzz target, or an example with expected output.
type test struct {
	dir        string // relative to the repository
	importPath string
	name       string
}

func (t test) String() string { return t.dir + " " + t.name }

var (
	testName   = regexp.MustCompile(`^(Test|Fuzz)($|\P{Ll})`)
	moduleLine = regexp.MustCompile(`(?m)^module\s+(\S+)`)
)

// findTests returns the tests that the files declare, in sorted order.
func findTests(repo fs.FS, files []string) ([]test, error) {
	var tests []test
	for _, file := range files {
		if slices.Contains(strings.Split(file, "/"), "testdata") {
			continue
		}
		source, err := fs.ReadFile(repo, file)
		if errors.Is(err, fs.ErrNotExist) {
			continue // git lists a deleted file until the deletion is staged
		} else if err != nil {
			return nil, err
		}
		parsed, err := parser.ParseFile(token.NewFileSet(), file, source, parser.ParseComments)
		if err != nil {
			return nil, err
		}
		dir := path.Dir(file)
		pkg, err := importPath(repo, dir)
		if err != nil {
			return nil, err
		}
		for _, name := range testNames(parsed) {
			tests = append(tests, test{dir, pkg, name})
		}
	}
	slices.SortFunc(tests, func(a, b test) int { return strings.Compare(a.String(), b.String()) })
	return slices.Compact(tests), nil // a test may have a variant for each platform
}

func testNames(file *ast.File) (names []string) {
	for _, decl := range file.Decls {
		f, ok := decl.(*ast.FuncDecl)
		if ok && f.Recv == nil && testName.MatchString(f.Name.Name) && f.Name.Name != "TestMain" {
			names = append(names, f.Name.Name)
		}
	}
	for _, example := range doc.Examples(file) {
		if example.Output != "" || example.EmptyOutput {
			names = append(names, "Example"+example.Name)
		}
	}
	return names
}

// importPath derives the import path of a directory from the nearest go.mod.
func importPath(repo fs.FS, dir string) (string, error) {
	text, err := fs.ReadFile(repo, path.Join(dir, "go.mod"))
	if errors.Is(err, fs.ErrNotExist) && dir != "." {
		parent, err := importPath(repo, path.Dir(dir))
		return path.Join(parent, path.Base(dir)), err
	} else if err != nil {
		return "", err
	}
	match := moduleLine.FindSubmatch(text)
	if match == nil {
		return "", fmt.Errorf("%s/go.mod has no module directive", dir)
	}
	return string(match[1]), nil
}
