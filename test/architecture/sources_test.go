package architecture

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"iter"
	"path"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
)

// source is a parsed file of the library or the program. The rules use only its syntax, so that they need no build.
type source struct {
	path   string // slash-separated, from the module's root
	syntax *ast.File
}

// productCache holds the result of product. The tests of this package do not run in parallel.
var productCache []source

// product returns the files of the library and the program, for all platforms and without tests.
func product(t *testing.T) []source {
	t.Helper()
	if productCache != nil {
		return productCache
	}
	for _, f := range files(t, "../..") {
		if !f.testFile && !f.within([]string{"test", "examples", "deploy"}) {
			productCache = append(productCache, parseSource(t, f.path, nil))
		}
	}
	return productCache
}

// parseSource parses text as the named file, or reads that file if text is nil.
func parseSource(t *testing.T, name string, text any) source {
	t.Helper()
	syntax, err := parser.ParseFile(token.NewFileSet(), filepath.Join("../..", name), text, parser.SkipObjectResolution)
	if err != nil {
		t.Fatal(err)
	}
	return source{name, syntax}
}

// imports reports whether the file imports a package under that name.
func (s source) imports(name string) bool {
	for _, spec := range s.syntax.Imports {
		imported, _ := strconv.Unquote(spec.Path.Value)
		if spec.Name != nil && spec.Name.Name == name || spec.Name == nil && path.Base(imported) == name {
			return true
		}
	}
	return false
}

// qualified returns a type's name as PACKAGE.NAME, without type arguments.
func (s source) qualified(typ ast.Expr) string {
	name, _, _ := strings.Cut(types.ExprString(typ), "[")
	if strings.Contains(name, ".") {
		return name
	}
	return s.syntax.Name.Name + "." + name
}

// functions yields each function of the file, with its name as PACKAGE.NAME or PACKAGE.TYPE.NAME.
func (s source) functions() iter.Seq2[string, *ast.FuncDecl] {
	return func(yield func(string, *ast.FuncDecl) bool) {
		for fn := range nodesOf[*ast.FuncDecl](s.syntax) {
			name := fn.Name.Name
			if receiver := receiverOf(fn); receiver != "" {
				name = receiver + "." + name
			}
			if !yield(s.syntax.Name.Name+"."+name, fn) {
				return
			}
		}
	}
}

// nodesOf yields the nodes of type N in the tree below root.
func nodesOf[N ast.Node](root ast.Node) iter.Seq[N] {
	return func(yield func(N) bool) {
		for node := range ast.Preorder(root) {
			if n, ok := node.(N); ok && !yield(n) {
				return
			}
		}
	}
}

// globals yields the file's package-level variables.
func (s source) globals() iter.Seq[*ast.ValueSpec] {
	return func(yield func(*ast.ValueSpec) bool) {
		for _, decl := range s.syntax.Decls {
			group, ok := decl.(*ast.GenDecl)
			if !ok || group.Tok != token.VAR {
				continue
			}
			for _, spec := range group.Specs {
				if !yield(spec.(*ast.ValueSpec)) {
					return
				}
			}
		}
	}
}

// rule forbids a construct in the product.
type rule struct {
	find       func([]source) []finding
	advice     string
	exceptions map[string]string // the reason for each subject that is allowed; the list should only shrink
	examples   []string          // declarations that break the rule, to show that find works
}

// finding is one use of a forbidden construct.
type finding struct{ path, subject string }

func (r rule) enforce(t *testing.T) {
	t.Helper()
	used := make(map[string]bool)
	for _, f := range r.find(product(t)) {
		used[f.subject] = true
		if r.exceptions[f.subject] == "" {
			t.Errorf("%s: %s: %s", f.path, f.subject, r.advice)
		}
	}
	for subject := range r.exceptions {
		if !used[subject] {
			t.Errorf("the exception for %s is unused; remove it", subject)
		}
	}
	for _, example := range r.examples {
		if len(r.find([]source{parseSource(t, "unicast/example.go", "package unicast; "+example)})) == 0 {
			t.Errorf("the rule does not reject: %s", example)
		}
	}
}
