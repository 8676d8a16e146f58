package architecture

import (
	"cmp"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// partUses lists, for each part of a cluster.Node, the other parts whose fields or methods its own methods use.
// Node itself connects the parts, and may use all of them.
var partUses = map[string]string{
	"agreement":      "timing",
	"audience":       "homeServer",
	"catalog":        "homes publisher verifier",
	"conflicts":      "dialer joiner liveness publisher view",
	"demand":         "dialer homes presence view",
	"dialer":         "demand homeServer homes presence reachability verifier",
	"gossipPort":     "dialer homeServer verifier view",
	"homeServer":     "audience gossipPort presence publisher reachability sharing verifier",
	"homes":          "dialer hostNetwork joiner presence publisher reachability view",
	"hostNetwork":    "",
	"joiner":         "agreement conflicts dialer gossipPort homes presence publisher reachability sharing timing topicDirectory verifier view",
	"liveness":       "dialer joiner presence timing view",
	"presence":       "conflicts demand dialer homeServer homes timing verifier",
	"publisher":      "homes timing view",
	"reachability":   "conflicts dialer homeServer homes hostNetwork joiner liveness presence publisher timing view",
	"revocations":    "sharing verifier",
	"rounds":         "timing",
	"sharing":        "demand dialer homeServer presence publisher view",
	"sites":          "demand homeServer presence",
	"timing":         "view",
	"topicDirectory": "catalog homeServer homes presence view",
	"verifier":       "homeServer homes joiner liveness presence publisher revocations sharing view",
	"view":           "",
}

// maxPartUses is the number of dependencies in partUses. It may only be lowered, so a new one must replace another.
const maxPartUses = 104

// adapters are the types whose methods count as those of a part.
var adapters = map[string]string{"dialHost": "dialer"}

func TestPartsOfCluster(t *testing.T) {
	found := findPartUses(t)
	for _, part := range slices.Sorted(maps.Keys(found)) {
		listed, isListed := partUses[part]
		if !isListed {
			t.Errorf("%s is a new part of cluster.Node; list it in partUses and in docs/internals/membership.md", part)
		}
		for other, at := range found[part] {
			if !slices.Contains(strings.Fields(listed), other) {
				t.Errorf("%v: %s uses %s, which is a new dependency; it may use only: %s", at, part, other, listed)
			}
		}
	}
	if count := len(strings.Fields(strings.Join(slices.Collect(maps.Values(partUses)), " "))); count > maxPartUses {
		t.Errorf("partUses lists %d dependencies, want at most %d; remove one before you add another", count, maxPartUses)
	}
	for part, listed := range partUses {
		if found[part] == nil {
			t.Errorf("cluster.Node has no part %s; remove it from partUses", part)
		}
		for other := range strings.FieldsSeq(listed) {
			if _, uses := found[part][other]; !uses {
				t.Errorf("%s no longer uses %s; remove that from partUses", part, other)
			}
		}
	}
}

// findPartUses maps each part to the other parts that it uses, with the position of one such use.
func findPartUses(t *testing.T) map[string]map[string]token.Position {
	fset := token.NewFileSet()
	sources := parsePackage(t, fset, filepath.Join("..", "..", "cluster"))
	// Omitting the importer avoids compiling dependencies. The package's own types resolve despite the resulting
	// errors.
	info := &types.Info{Types: make(map[ast.Expr]types.TypeAndValue)}
	config := types.Config{Error: func(error) {}}
	pkg, _ := config.Check("cluster", fset, sources, info)

	// A part is a type in the package that a field of Node points to. settings is excluded because it is only data.
	uses := make(map[string]map[string]token.Position)
	for field := range pkg.Scope().Lookup("Node").Type().Underlying().(*types.Struct).Fields() {
		if part := pointedTo(field.Type()); part != "" && part != "settings" {
			uses[part] = make(map[string]token.Position)
		}
	}
	for _, source := range sources {
		for _, decl := range source.Decls {
			part := receiverOf(decl)
			part = cmp.Or(adapters[part], part)
			if uses[part] == nil {
				continue
			}
			for node := range ast.Preorder(decl) {
				expr, _ := node.(ast.Expr)
				if other := pointedTo(info.Types[expr].Type); other != part && uses[other] != nil {
					uses[part][other] = fset.Position(node.Pos())
				}
			}
		}
	}
	return uses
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

// receiverOf returns the type of which decl is a method, or "".
func receiverOf(decl ast.Decl) string {
	fn, ok := decl.(*ast.FuncDecl)
	if !ok || fn.Recv == nil {
		return ""
	}
	return strings.TrimPrefix(types.ExprString(fn.Recv.List[0].Type), "*")
}
