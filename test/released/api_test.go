//go:build integration

package released

import (
	"crypto/sha256"
	"flag"
	"fmt"
	"go/importer"
	"go/token"
	"go/types"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"testing"
)

var update = flag.Bool("update", false, "rewrite testdata/api.txt")

const (
	module  = "github.com/parley-mesh/parley"
	apidiff = "golang.org/x/exp/cmd/apidiff@v0.0.0-20261211212107-2c960c75c82f"
)

// A program that compiles against a release must still compile against the current source.
func TestExportedAPI(t *testing.T) {
	needHistory(t)
	t.Parallel()
	current := filepath.Join(t.TempDir(), "api")
	exportAPI(t, root, current)
	// The packages under test and examples are not part of the public API.
	private := regexp.MustCompile(`^- (\.|package ` + module + `)/(test|examples)[/:]`)
	eachRelease(t, func(t *testing.T, r release) {
		report := tool(t, root, "go", "run", apidiff, "-m", "-incompatible", r.api(t), current)
		for line := range strings.Lines(string(report)) {
			if !private.MatchString(line) && !isMoveOfInternalPackage(line) {
				t.Error(strings.TrimSpace(line))
			}
		}
	})
}

// exportAPI writes the API of the module in the directory source to file, in the format of apidiff.
func exportAPI(t *testing.T, source, file string) {
	tool(t, source, "go", "run", apidiff, "-m", "-w", file, module)
}

// api returns the path of a file that holds the release's API. The file is cached next to the release's source, keyed
// by the apidiff and Go versions.
func (r release) api(t *testing.T) string {
	source := r.source(t)
	file := fmt.Sprintf("%s.%.8x.api", source, sha256.Sum256([]byte(apidiff+runtime.Version())))
	if _, err := os.Stat(file); err == nil {
		return file
	}
	partial, err := os.MkdirTemp(filepath.Dir(file), "partial")
	check(t, err)
	defer os.RemoveAll(partial)
	exportAPI(t, source, filepath.Join(partial, "api"))
	check(t, os.Rename(filepath.Join(partial, "api"), file))
	return file
}

var (
	changedType    = regexp.MustCompile(`: changed from (.+) to (.+)`)
	internalParent = regexp.MustCompile(`/internal/(\w+/)+`)
)

// isMoveOfInternalPackage reports whether a line of apidiff's report shows only that an internal package has moved to
// another directory. No program can import such a package, so none depends on its path.
func isMoveOfInternalPackage(line string) bool {
	change := changedType.FindStringSubmatch(internalParent.ReplaceAllString(line, "/internal/"))
	return change != nil && change[1] == change[2]
}

func TestOnlyMovesOfInternalPackagesAreIgnored(t *testing.T) {
	for change, want := range map[string]bool{
		"changed from func() m/internal/a.T to func() m/internal/group/a.T":  true,
		"changed from func() m/internal/a.T to func() m/internal/group/a.U":  false,
		"changed from func() m/internal/a.T to func() m/internal/group/b.T":  false,
		"changed from func() m/internal/a.T to func() *m/internal/group/a.T": false,
		"changed from func() m/a.T to func() m/group/a.T":                    false,
		"removed": false,
	} {
		if got := isMoveOfInternalPackage("- ./sp.F: " + change + "\n"); got != want {
			t.Errorf("%s: got %v, want %v", change, got, want)
		}
	}
}

// An exported name cannot be removed once it is released. The checked-in list makes every new name visible in a diff.
func TestAPIList(t *testing.T) {
	t.Parallel()
	const list = "testdata/api.txt"
	var exported []string
	for _, pkg := range publicPackages(t) {
		exported = append(exported, declarations(pkg)...)
	}
	slices.Sort(exported)
	if *update {
		check(t, os.WriteFile(list, []byte(strings.Join(exported, "\n")+"\n"), 0o644))
	}

	listed := lines(readFile(t, list))
	for _, line := range missing(exported, listed) {
		t.Errorf("new:  %s", line)
	}
	for _, line := range missing(listed, exported) {
		t.Errorf("removed: %s", line)
	}
	if t.Failed() {
		t.Log("if the API is meant to change, run: go test -tags integration ./test/released -run TestAPIList -update")
	}
}

// publicPackages loads the packages that users import.
func publicPackages(t *testing.T) (packages []*types.Package) {
	args := []string{"list", "-export", "-f", "{{.ImportPath}} {{.Export}}"}
	others := []string{"internal", "testdata", "bench", "cmd", "deploy", "examples", "test"}
	// Walking the tree also makes go test invalidate its cached result when the sources change.
	check(t, fs.WalkDir(os.DirFS(root), ".", func(path string, d fs.DirEntry, err error) error {
		if err != nil || !d.IsDir() {
			return err
		}
		if path != "." && (d.Name()[0] == '.' || slices.Contains(others, d.Name())) {
			return fs.SkipDir
		}
		if sources, _ := filepath.Glob(filepath.Join(root, path, "*.go")); len(sources) > 0 {
			args = append(args, "./"+path)
		}
		return nil
	}))

	compiled := make(map[string]string) // export data files by import path
	for _, line := range lines(tool(t, root, "go", args...)) {
		path, file, _ := strings.Cut(line, " ")
		compiled[path] = file
	}
	loader := importer.ForCompiler(token.NewFileSet(), "gc", func(path string) (io.ReadCloser, error) { return os.Open(compiled[path]) })
	for path := range compiled {
		pkg, err := loader.Import(path)
		check(t, err)
		packages = append(packages, pkg)
	}
	return packages
}

// declarations returns a line for each exported name of pkg, and for the fields and methods of its types.
func declarations(pkg *types.Package) (all []string) {
	short := func(other *types.Package) string {
		if other == pkg {
			return ""
		}
		return other.Name()
	}
	path := strings.TrimPrefix(pkg.Path(), filepath.ToSlash(filepath.Dir(module))+"/")
	add := func(name, kind string, of types.Type) {
		all = append(all, fmt.Sprintf("%s.%s %s%s", path, name, kind, describe(of, short)))
	}
	for _, name := range pkg.Scope().Names() {
		if !token.IsExported(name) {
			continue
		}
		switch object := pkg.Scope().Lookup(name).(type) {
		case *types.Const:
			add(name, "const ", object.Type())
		case *types.Var:
			add(name, "var ", object.Type())
		case *types.Func:
			add(name, "", object.Type())
		case *types.TypeName:
			add(name, "type ", outline(object.Type()))
			for _, member := range members(object.Type()) {
				add(name+"."+member.Name(), "", member.Type())
			}
		}
	}
	return all
}

// describe formats a type. It omits the names of a function's parameters and results, which do not affect callers.
func describe(of types.Type, short types.Qualifier) string {
	signature, ok := of.(*types.Signature)
	if !ok {
		return types.TypeString(of, short)
	}
	unnamed := func(tuple *types.Tuple) *types.Tuple {
		var all []*types.Var
		for v := range tuple.Variables() {
			all = append(all, types.NewParam(token.NoPos, nil, "", v.Type()))
		}
		return types.NewTuple(all...)
	}
	return types.TypeString(types.NewSignatureType(nil, nil, nil, unnamed(signature.Params()), unnamed(signature.Results()), signature.Variadic()), short)
}

// outline returns the underlying type without its fields or methods, which are listed on separate lines.
func outline(of types.Type) types.Type {
	switch of.Underlying().(type) {
	case *types.Struct:
		return types.NewStruct(nil, nil)
	case *types.Interface:
		return types.NewInterfaceType(nil, nil)
	}
	return of.Underlying()
}

// members returns the exported fields and methods of a type, promoted ones included.
func members(of types.Type) []types.Object {
	all := fields(of)
	if !types.IsInterface(of) {
		of = types.NewPointer(of)
	}
	for method := range types.NewMethodSet(of).Methods() {
		all = append(all, method.Obj())
	}
	return slices.DeleteFunc(all, func(member types.Object) bool { return !member.Exported() })
}

func fields(of types.Type) (all []types.Object) {
	if pointer, ok := of.(*types.Pointer); ok {
		of = pointer.Elem()
	}
	s, ok := of.Underlying().(*types.Struct)
	if !ok {
		return nil
	}
	for field := range s.Fields() {
		all = append(all, field)
		if field.Embedded() {
			all = append(all, fields(field.Type())...)
		}
	}
	return all
}
