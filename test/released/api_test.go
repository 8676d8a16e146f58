//go:build integration

package released

import (
	"flag"
	"fmt"
	"go/importer"
	"go/token"
	"go/types"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

var update = flag.Bool("update", false, "rewrite testdata/api.txt")

const module = "github.com/parley-mesh/parley"

// The checked-in list makes every new or removed name visible in a diff.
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
	var patterns []string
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
			patterns = append(patterns, "./"+path)
		}
		return nil
	}))

	compiled := compile(t, patterns...)
	loader := compiled.importer(token.NewFileSet())
	for path := range compiled {
		pkg, err := loader.Import(path)
		check(t, err)
		packages = append(packages, pkg)
	}
	return packages
}

// exportData maps import paths to the files in which the compiler describes the packages.
type exportData map[string]string

// compile compiles packages in the current module. It omits those that the module cannot provide.
func compile(t *testing.T, patterns ...string) exportData {
	args := []string{"list", "-e", "-export", "-f", "{{if .Export}}{{.ImportPath}} {{.Export}}{{end}}"}
	compiled := make(exportData)
	for _, line := range lines(tool(t, root, "go", append(args, patterns...)...)) {
		path, file, _ := strings.Cut(line, " ")
		compiled[path] = file
	}
	return compiled
}

func (e exportData) importer(positions *token.FileSet) types.Importer {
	return importer.ForCompiler(positions, "gc", func(path string) (io.ReadCloser, error) { return os.Open(e[path]) })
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
