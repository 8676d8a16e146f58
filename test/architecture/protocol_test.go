package architecture

import (
	"go/ast"
	"regexp"
	"testing"

	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/rekey"
)

func TestReservedTopicsAreInOneTable(t *testing.T) {
	rule{
		find:       findReservedTopics,
		advice:     "use a constant from internal/protocol",
		exceptions: map[string]string{`"$keys"`: "public API, whose documentation shows the value"},
		examples:   []string{`const topic = "$news"`},
	}.enforce(t)
	if rekey.Topic != protocol.TopicKeys {
		t.Errorf("rekey.Topic is %q, but the table has %q", rekey.Topic, protocol.TopicKeys)
	}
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
