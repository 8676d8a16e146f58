package architecture

import (
	"go/ast"
	"go/parser"
	"go/token"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// lockName matches a mutex as comments name it: mu, writeMu, or any field, such as k.changing.
const lockName = `(\bmu|\wMu|\w\.\w+|'s lock)`

// These patterns match what a doc comment says about the caller's locks.
var (
	saysHeld    = regexp.MustCompile(lockName + ` (is|are|must be) held|caller (holds|must hold) (the )?\w*` + lockName + `\b`)
	saysNotHeld = regexp.MustCompile(`[Nn]o lock is held`)
)

// TestLockedSuffix checks that a function ends in Locked if its comment says that the caller holds a lock.
//
// The suffix alone refers to the receiver's lock or, in the parts of a cluster.Node, to the roster's.
func TestLockedSuffix(t *testing.T) {
	root := filepath.Join("..", "..")
	for _, f := range files(t, root) {
		if f.testFile {
			continue
		}
		parsed, err := parser.ParseFile(token.NewFileSet(), filepath.Join(root, f.path), nil, parser.ParseComments|parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}
		for _, decl := range parsed.Decls {
			fn, ok := decl.(*ast.FuncDecl)
			if !ok || takesLock(fn) {
				continue
			}
			doc := strings.Join(strings.Fields(fn.Doc.Text()), " ")
			hasSuffix := strings.HasSuffix(fn.Name.Name, "Locked")
			switch {
			case !hasSuffix && saysHeld.MatchString(doc):
				t.Errorf("%s: %s needs a lock; end its name in Locked", f.path, fn.Name)
			case hasSuffix && saysNotHeld.MatchString(doc):
				t.Errorf("%s: %s needs no lock; drop the suffix", f.path, fn.Name)
			}
		}
	}
}

// takesLock reports whether fn receives the mutex as an argument, which makes the lock visible at each call.
func takesLock(fn *ast.FuncDecl) bool {
	return slices.ContainsFunc(fn.Type.Params.List, func(param *ast.Field) bool {
		return len(param.Names) == 1 && param.Names[0].Name == "mu"
	})
}
