//go:build integration

package manual

import (
	"go/ast"
	"go/importer"
	"go/parser"
	"go/token"
	"go/types"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// internalMark is the doc comment paragraph that marks an exported name as meant only for Parley's own packages. It
// makes pkg.go.dev collapse the name. The line must end after "Deprecated:", because otherwise staticcheck would report
// every use by another Parley package.
const internalMark = "\n\nDeprecated:\nInternal to Parley."

var packagesWithInternalNames = []string{".", "broadcast", "cluster", "identity", "netconn", "outbox", "pubsub", "sp", "status", "unicast"}

// internalNames returns the names that have internalMark, such as unicast.Messenger.Reserve. A field is listed as
// package.Field, without its type.
func internalNames(t *testing.T) map[string]bool {
	internal := make(map[string]bool)
	note := func(name string, doc *ast.CommentGroup) {
		text := doc.Text()
		if strings.Contains(text, internalMark) {
			internal[name] = true
		} else if strings.Contains(strings.ReplaceAll(text, "\n", " "), "Internal to Parley") {
			t.Errorf("%s is internal to Parley, so its comment needs the paragraph %q", name, internalMark)
		}
	}
	for _, dir := range packagesWithInternalNames {
		for _, file := range parseFiles(t, token.NewFileSet(), glob(t, filepath.Join(root, dir, "*.go"))) {
			prefix := file.Name.Name + "."
			ast.Inspect(file, func(node ast.Node) bool {
				switch node := node.(type) {
				case *ast.FuncDecl:
					note(prefix+receiverOf(node)+node.Name.Name, node.Doc)
				case *ast.Field:
					for _, name := range node.Names {
						note(prefix+name.Name, node.Doc)
					}
				case *ast.GenDecl:
					for _, spec := range node.Specs {
						switch spec := spec.(type) {
						case *ast.TypeSpec:
							note(prefix+spec.Name.Name, node.Doc)
						case *ast.ValueSpec:
							note(prefix+spec.Names[0].Name, node.Doc)
						}
					}
				}
				return true
			})
		}
	}
	if !internal["unicast.Messenger.Reserve"] || !internal["cluster.Node.GossipPort"] {
		t.Fatalf("some known internal names were not detected; got %v", internal)
	}
	return internal
}

// receiverOf returns a method's receiver type followed by a dot, or "" for a function.
func receiverOf(f *ast.FuncDecl) string {
	if f.Recv == nil {
		return ""
	}
	return strings.TrimPrefix(types.ExprString(f.Recv.List[0].Type), "*") + "."
}

func TestManualUsesNoInternalName(t *testing.T) {
	// The manual refers to methods of these two types through the Mail and Cluster fields of parley.Node.
	asFields := strings.NewReplacer("unicast.Messenger.", "Mail.", "cluster.Node.", "Cluster.")
	var forms []string
	for name := range internalNames(t) {
		forms = append(forms, regexp.QuoteMeta(name), regexp.QuoteMeta(asFields.Replace(name)))
		if _, method, _ := strings.Cut(name, "."); strings.Contains(method, ".") {
			forms = append(forms, regexp.QuoteMeta(method))
		}
	}
	anyName := regexp.MustCompile(`\b(` + strings.Join(forms, "|") + `)\b`)
	for _, pattern := range []string{root + "/README.md", root + "/docs/*/*.md", root + "/examples/*.md"} {
		for _, page := range glob(t, pattern) {
			if filepath.Base(filepath.Dir(page)) == "internals" { // these pages are for contributors
				continue
			}
			text, err := os.ReadFile(page)
			if err != nil {
				t.Fatal(err)
			}
			for _, name := range anyName.FindAll(text, -1) {
				t.Errorf("%s uses the internal name %s; see its doc comment for an alternative", page, name)
			}
		}
	}
}

func TestExamplesUseNoInternalName(t *testing.T) {
	internal, positions := internalNames(t), token.NewFileSet()
	// Type errors are ignored, because imports from other modules and helpers from other test files are not loaded.
	checker := types.Config{Importer: libraryImporter(t, positions), Error: func(error) {}}
	seen := 0
	for dir, paths := range exampleFiles(t) {
		info := &types.Info{Uses: make(map[*ast.Ident]types.Object)}
		packages := make(map[string][]*ast.File)
		for _, file := range parseFiles(t, positions, paths) {
			packages[file.Name.Name] = append(packages[file.Name.Name], file)
		}
		for _, files := range packages {
			_, _ = checker.Check(dir, positions, files, info)
		}
		for use, object := range info.Uses {
			if object.Pkg() == nil || !strings.HasPrefix(object.Pkg().Path(), module) {
				continue
			}
			seen++
			if name := qualifiedName(object); internal[name] {
				t.Errorf("%s uses the internal name %s; see its doc comment for an alternative", positions.Position(use.Pos()), name)
			}
		}
	}
	if seen == 0 {
		t.Error("no example uses the library")
	}
}

// qualifiedName returns the name of an object in the format that internalNames uses.
func qualifiedName(object types.Object) string {
	f, ok := object.(*types.Func)
	if !ok || f.Signature().Recv() == nil {
		return object.Pkg().Name() + "." + object.Name()
	}
	receiver := types.TypeString(f.Signature().Recv().Type(), (*types.Package).Name)
	return strings.TrimPrefix(receiver, "*") + "." + f.Name()
}

// libraryImporter imports the library and its dependencies from the build cache.
func libraryImporter(t *testing.T, positions *token.FileSet) types.Importer {
	list := exec.CommandContext(t.Context(), "go", "list", "-export", "-deps", "-f", "{{.ImportPath}} {{.Export}}", module+"/parleytest")
	out, err := list.Output()
	if err != nil {
		t.Fatalf("%v: %v", list, err)
	}
	exports := make(map[string]string)
	for line := range strings.Lines(string(out)) {
		path, file, _ := strings.Cut(strings.TrimSpace(line), " ")
		exports[path] = file
	}
	return importer.ForCompiler(positions, "gc", func(path string) (io.ReadCloser, error) { return os.Open(exports[path]) })
}

// exampleFiles returns the Go files of the example programs and of the packages' Example functions, grouped by
// directory.
func exampleFiles(t *testing.T) map[string][]string {
	files := make(map[string][]string)
	err := filepath.WalkDir(root, func(path string, entry fs.DirEntry, err error) error {
		if err == nil && strings.HasSuffix(path, ".go") && strings.Contains(path, "example") {
			files[filepath.Dir(path)] = append(files[filepath.Dir(path)], path)
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return files
}

func glob(t *testing.T, pattern string) []string {
	paths, err := filepath.Glob(filepath.FromSlash(pattern))
	if err != nil || len(paths) == 0 {
		t.Fatalf("%s: %v, %v", pattern, paths, err)
	}
	return paths
}

func parseFiles(t *testing.T, positions *token.FileSet, paths []string) (files []*ast.File) {
	for _, path := range paths {
		file, err := parser.ParseFile(positions, path, nil, parser.ParseComments)
		if err != nil {
			t.Fatal(err)
		}
		files = append(files, file)
	}
	return files
}
