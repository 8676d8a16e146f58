//go:build integration

package released

import (
	"errors"
	"go/ast"
	"go/build"
	"go/doc"
	"go/parser"
	"go/token"
	"go/types"
	"io/fs"
	"maps"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// The Go code that the release showed to its users must still compile against the current packages. That code is in
// examples, including the separate modules, in the files with Example functions, and in the files that the manual quotes.
func TestReleasedExamplesCompile(t *testing.T) {
	needHistory(t)
	t.Parallel()
	code := readShownCode(t, latest.source(t))
	compiled := compile(t, code.imports(t)...)
	loader := compiled.importer(code.positions)

	var problems []string
	for _, pkg := range code.packages {
		checker := types.Config{Importer: loader, Error: func(err error) {
			failure, _ := errors.AsType[types.Error](err)
			file := code.positions.Position(failure.Pos).Filename
			if code.shown[file] && !isIrrelevantImport(failure.Msg) {
				problems = append(problems, file+": "+failure.Msg)
			}
		}}
		_, _ = checker.Check(pkg[0].Name.Name, code.positions, pkg, nil) // Error has received every error
	}
	slices.Sort(problems)
	checkBreaks(t, "go", slices.Compact(problems))
	t.Logf("checked %d files in %d packages", len(code.shown), len(code.packages))
}

var (
	failedImport = regexp.MustCompile(`^could not import (\S+)`)
	privatePath  = regexp.MustCompile(`^` + module + `/(test/|examples/|(.*/)?internal/)`)
	goBlock      = regexp.MustCompile("(?s)```go\n(.*?)```")
)

// isIrrelevantImport reports whether a compile error is about importing a package that is not part of Parley's API: a
// test helper, or a dependency of a separate module. The type checker accepts every use of such a package.
func isIrrelevantImport(message string) bool {
	match := failedImport.FindStringSubmatch(message)
	return match != nil && (privatePath.MatchString(match[1]) || !strings.HasPrefix(match[1], module))
}

// shownCode is the Go code that a release showed to its users.
type shownCode struct {
	tree      fs.FS
	positions *token.FileSet
	shown     map[string]bool // by path in the source tree
	packages  [][]*ast.File   // the packages of those files, which may also contain helpers that were not shown
}

func readShownCode(t *testing.T, source string) *shownCode {
	tree := os.DirFS(source)
	code := &shownCode{tree: tree, positions: token.NewFileSet(), shown: make(map[string]bool)}
	blocks := goBlocksOfManual(t, tree)
	unfound := slices.Clone(blocks)
	platform := build.Default
	platform.BuildTags = []string{"integration"}

	type packageID struct{ dir, name string }
	files, isShown := make(map[packageID][]*ast.File), make(map[packageID]bool)
	check(t, fs.WalkDir(tree, ".", func(name string, _ fs.DirEntry, err error) error {
		if err != nil || !mayBeShown(name) {
			return err
		}
		if matches, err := platform.MatchFile(filepath.Join(source, path.Dir(name)), path.Base(name)); !matches {
			return err
		}
		text := readFile(t, source, name)
		file, err := parser.ParseFile(code.positions, name, text, parser.ParseComments|parser.SkipObjectResolution)
		if err != nil {
			return err
		}
		id := packageID{path.Dir(name), file.Name.Name}
		files[id] = append(files[id], file)

		squeezed := squeezeSpace(string(text))
		isQuoted := func(block string) bool { return strings.Contains(squeezed, block) }
		unfound = slices.DeleteFunc(unfound, isQuoted)
		isProgram := strings.HasPrefix(name, "examples/") && !strings.HasSuffix(name, "_test.go")
		if isProgram || len(doc.Examples(file)) > 0 || slices.ContainsFunc(blocks, isQuoted) {
			code.shown[name], isShown[id] = true, true
		}
		return nil
	}))
	for _, block := range unfound {
		t.Errorf("no source file contains this code from the manual: %s", block)
	}
	for id := range isShown {
		code.packages = append(code.packages, files[id])
	}
	return code
}

// mayBeShown reports whether a file can contain examples, code from the manual, or their helpers.
func mayBeShown(name string) bool {
	switch {
	case strings.HasPrefix(name, "examples/"), strings.HasPrefix(name, "test/manual/"):
		return strings.HasSuffix(name, ".go")
	case privatePath.MatchString(module + "/" + name):
		return false
	}
	return strings.HasSuffix(name, "_test.go")
}

// goBlocksOfManual returns the Go code in the manual, with white space collapsed. It omits the README, whose code is
// abridged from Example functions.
func goBlocksOfManual(t *testing.T, tree fs.FS) (blocks []string) {
	pages, err := fs.Glob(tree, "docs/*/*.md")
	check(t, err)
	for _, page := range pages {
		text, err := fs.ReadFile(tree, page)
		check(t, err)
		for _, match := range goBlock.FindAllStringSubmatch(string(text), -1) {
			blocks = append(blocks, squeezeSpace(match[1]))
		}
	}
	return blocks
}

// imports returns the paths that the packages import. It omits Parley's private packages, and the dependencies that only
// a separate module has, because that module chooses their versions.
func (c *shownCode) imports(t *testing.T) []string {
	modules, err := fs.Glob(c.tree, "examples/*/go.mod")
	check(t, err)
	paths := make(map[string]bool)
	for _, file := range slices.Concat(c.packages...) {
		name := c.positions.Position(file.Pos()).Filename
		isSeparate := slices.ContainsFunc(modules, func(gomod string) bool { return strings.HasPrefix(name, path.Dir(gomod)+"/") })
		for _, spec := range file.Imports {
			imported := strings.Trim(spec.Path.Value, `"`)
			isThirdParty := strings.Contains(imported, ".") && !strings.HasPrefix(imported, module)
			if !privatePath.MatchString(imported) && (!isSeparate || !isThirdParty) {
				paths[imported] = true
			}
		}
	}
	return slices.Sorted(maps.Keys(paths))
}
