package architecture

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// The parts of a cluster.Node are the fields of its struct parts. Each may use only the parts before it and never the
// Node, so they form no cycle.
func TestPartsOfClusterHaveNoCycle(t *testing.T) {
	fset := token.NewFileSet()
	sources := parsePackage(t, fset, filepath.Join("..", "..", "cluster"))
	// Omitting the importer avoids compiling dependencies. The package's own types resolve despite the resulting errors.
	info := &types.Info{Types: make(map[ast.Expr]types.TypeAndValue)}
	config := types.Config{Error: func(error) {}}
	pkg, _ := config.Check("cluster", fset, sources, info)

	// A part's level is its position, by the name of its field and of its type. Adapters have the level of their owner.
	level := map[string]int{"core": 0}
	var fields []string
	for field := range pkg.Scope().Lookup("parts").Type().Underlying().(*types.Struct).Fields() {
		fields = append(fields, field.Name())
		if name := pointedTo(field.Type()); name != "" {
			level[name] = len(fields)
		}
	}
	level["dialHost"], level["trustHost"], level["charterLinks"] = level["dialer"], level["revocations"], level["revocations"]
	level["Node"] = len(fields) + 1

	for _, source := range sources {
		for _, decl := range source.Decls {
			owner := ownerOf(decl)
			own, isPart := level[owner]
			if !isPart {
				continue
			}
			for node := range ast.Preorder(decl) {
				expr, _ := node.(ast.Expr)
				if used := pointedTo(info.Types[expr].Type); level[used] > own {
					t.Errorf("%v: %s uses %s, which is above it; publish an event instead", fset.Position(node.Pos()), owner, used)
				}
			}
			if fn, ok := decl.(*ast.FuncDecl); ok && fn.Name.Name == "assemble" {
				checkAssembly(t, fset, fn, fields)
			}
		}
	}
}

// checkAssembly covers the parts in other packages, and uses through interfaces and functions. It checks that each part
// is built only from earlier ones.
func checkAssembly(t *testing.T, fset *token.FileSet, assemble *ast.FuncDecl, fields []string) {
	built := 0
	for _, statement := range assemble.Body.List {
		var builds ast.Node
		if assign, ok := statement.(*ast.AssignStmt); ok && built < len(fields) && types.ExprString(assign.Lhs[0]) == "n."+fields[built] {
			builds = assign.Lhs[0]
		}
		for node := range ast.Preorder(statement) {
			if selector, ok := node.(*ast.SelectorExpr); ok && node != builds && types.ExprString(selector.X) == "n" && slices.Index(fields, selector.Sel.Name) >= built {
				t.Errorf("%v: %s is used before its turn in the struct parts", fset.Position(node.Pos()), selector.Sel.Name)
			}
		}
		if builds != nil {
			built++
		}
	}
	if built < len(fields) {
		t.Errorf("assemble does not build %s in its turn", fields[built])
	}
}

// parsePackage parses the files in dir, without the tests.
func parsePackage(t *testing.T, fset *token.FileSet, dir string) (sources []*ast.File) {
	for _, f := range files(t, dir) {
		if f.testFile || strings.Contains(f.path, "/") {
			continue
		}
		source, err := parser.ParseFile(fset, filepath.Join(dir, f.path), nil, parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}
		sources = append(sources, source)
	}
	return sources
}

// pointedTo returns T for the type *T, and "" for any other.
func pointedTo(t types.Type) string {
	if pointer, ok := t.(*types.Pointer); ok {
		if named, ok := pointer.Elem().(*types.Named); ok {
			return named.Obj().Name()
		}
	}
	return ""
}

// ownerOf returns the type that decl declares or of which it is a method, or "".
func ownerOf(decl ast.Decl) string {
	if declaration, ok := decl.(*ast.GenDecl); ok && declaration.Tok == token.TYPE {
		return declaration.Specs[0].(*ast.TypeSpec).Name.Name
	}
	return receiverOf(decl)
}

// receiverOf returns the type of which decl is a method, or "".
func receiverOf(decl ast.Decl) string {
	fn, ok := decl.(*ast.FuncDecl)
	if !ok || fn.Recv == nil {
		return ""
	}
	return strings.TrimPrefix(types.ExprString(fn.Recv.List[0].Type), "*")
}
