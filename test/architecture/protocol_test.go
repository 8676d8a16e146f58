package architecture

import (
	"go/ast"
	"regexp"
	"testing"
)

func TestReservedTopicsAreInOneTable(t *testing.T) {
	rule{
		find:     findReservedTopics,
		advice:   "use a constant from internal/protocol",
		examples: []string{`const topic = "$news"`},
	}.enforce(t)
}

var reservedTopic = regexp.MustCompile(`^"\$[a-z][a-z.]*"$`)

func findReservedTopics(sources []source) (found []finding) {
	for _, s := range sources {
		if s.path == "internal/protocol/protocol.go" {
			continue
		}
		for node := range ast.Preorder(s.syntax) {
			if literal, ok := node.(*ast.BasicLit); ok && reservedTopic.MatchString(literal.Value) {
				found = append(found, finding{s.path, literal.Value})
			}
		}
	}
	return found
}
