package architecture

import (
	"go/ast"
	"go/token"
	"go/types"
	"path"
	"slices"
	"strings"
	"testing"
)

// isPublic reports whether other modules can import the file's package.
func (s source) isPublic() bool {
	return s.syntax.Name.Name != "main" && !slices.Contains(strings.Split(s.path, "/"), "internal")
}

// go doc prints a constant's expression, not its value, so the expression may use only names that the reader can
// look up.
func TestPublicConstantsUseOnlyPublicNames(t *testing.T) {
	for _, s := range product(t) {
		if !s.isPublic() {
			continue
		}
		for _, spec := range s.exportedConstants() {
			for _, value := range spec.Values {
				if name := s.hiddenName(value); name != "" {
					t.Errorf("%s: the value of %s uses %s, which go doc does not show; write out the value", s.path, spec.Names[0], name)
				}
			}
		}
	}
}

func (s source) exportedConstants() (specs []*ast.ValueSpec) {
	for _, decl := range s.syntax.Decls {
		group, ok := decl.(*ast.GenDecl)
		if !ok || group.Tok != token.CONST {
			continue
		}
		for _, spec := range group.Specs {
			if constant := spec.(*ast.ValueSpec); constant.Names[0].IsExported() {
				specs = append(specs, constant)
			}
		}
	}
	return specs
}

// hiddenName returns a name in value that is unexported or belongs to an internal package, or "" if there is none.
func (s source) hiddenName(value ast.Expr) (name string) {
	ast.Inspect(value, func(node ast.Node) bool {
		switch node := node.(type) {
		case *ast.SelectorExpr:
			if s.importsInternal(types.ExprString(node.X)) {
				name = types.ExprString(node)
			}
			return false
		case *ast.Ident:
			if !node.IsExported() && types.Universe.Lookup(node.Name) == nil {
				name = node.Name
			}
		}
		return true
	})
	return name
}

func (s source) importsInternal(name string) bool {
	return slices.ContainsFunc(s.syntax.Imports, func(spec *ast.ImportSpec) bool {
		imported := strings.Trim(spec.Path.Value, `"`)
		return strings.Contains(imported, "/internal/") && path.Base(imported) == name
	})
}
