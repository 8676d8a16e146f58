package architecture

import (
	"go/ast"
	"go/token"
	"go/types"
	"regexp"
	"testing"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/rekey"
)

func TestProtocolConstantsAreInOneTable(t *testing.T) {
	const published = "public API; see TestPublishedProtocolConstantsMatchTheTable"
	rule{
		find:   findProtocolLiterals,
		advice: "use a constant from internal/protocol",
		exceptions: map[string]string{
			`"$keys"`:                   published,
			"codec.Protocol":            published,
			"codec.LinksProtocol":       published,
			"middlebox.AlertNoProtocol": "a TLS alert",
		},
		examples: []string{
			`const topic = "$news"`,
			`const newsProtocol = 7`,
			`func f() bool { return level < 2 }`,
			`func f() bool { return link.Protocol(ctx) >= 3 }`,
		},
	}.enforce(t)
}

func TestPublishedProtocolConstantsMatchTheTable(t *testing.T) {
	published := [...]any{codec.Protocol, codec.LinksProtocol, rekey.Topic}
	table := [...]any{protocol.LevelHeaders, protocol.LevelLinks, protocol.TopicKeys}
	if published != table {
		t.Errorf("the public constants are %v, but the table has %v", published, table)
	}
}

var (
	reservedTopic = regexp.MustCompile(`^"\$[a-z][a-z.]*"$`)
	protocolLevel = regexp.MustCompile(`(\blevel|[pP]rotocol)(\(.*\))?$`)
)

// findProtocolLiterals finds reserved topics, and numbers that are declared as or compared with a protocol level.
func findProtocolLiterals(sources []source) (found []finding) {
	isLevel := func(name, value ast.Expr) bool {
		number, ok := value.(*ast.BasicLit)
		return ok && number.Kind == token.INT && protocolLevel.MatchString(types.ExprString(name))
	}
	for _, s := range sources {
		if s.path == "internal/protocol/protocol.go" {
			continue
		}
		for node := range ast.Preorder(s.syntax) {
			switch n := node.(type) {
			case *ast.BasicLit:
				if reservedTopic.MatchString(n.Value) {
					found = append(found, finding{s.path, n.Value})
				}
			case *ast.BinaryExpr:
				if isLevel(n.X, n.Y) {
					found = append(found, finding{s.path, types.ExprString(n)})
				}
			case *ast.ValueSpec:
				if len(n.Values) > 0 && isLevel(n.Names[0], n.Values[0]) {
					found = append(found, finding{s.path, s.qualified(n.Names[0])})
				}
			}
		}
	}
	return found
}
