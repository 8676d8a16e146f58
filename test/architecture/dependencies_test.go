package architecture

import (
	"go/ast"
	"go/types"
	"strings"
	"testing"
)

func TestNoPackageIsWiredThroughGlobals(t *testing.T) {
	rule{
		find:   findGlobalHooks,
		advice: "pass the dependency to a constructor, or declare it in friend.go",
		examples: []string{
			`import "x/other"; func init() { other.Hook = f }`,
			`import "x/other"; func init() { other.Table["a"] = f }`,
			`var Hook func(any)`,
			`var Hook = func(any) {}`,
		},
	}.enforce(t)
}

// findGlobalHooks finds init functions that assign to another package's variables, and exported variables of function
// type.
func findGlobalHooks(sources []source) (found []finding) {
	for _, s := range sources {
		for _, fn := range s.functions() {
			if fn.Name.Name == "init" && fn.Recv == nil {
				found = append(found, assignmentsToImports(s, fn)...)
			}
		}
		for global := range s.globals() {
			_, isFunc := global.Type.(*ast.FuncType)
			if !isFunc && len(global.Values) > 0 {
				_, isFunc = global.Values[0].(*ast.FuncLit)
			}
			if isFunc && global.Names[0].IsExported() {
				found = append(found, finding{s.path, s.qualified(global.Names[0])})
			}
		}
	}
	return found
}

func assignmentsToImports(s source, fn *ast.FuncDecl) (found []finding) {
	for assignment := range nodesOf[*ast.AssignStmt](fn) {
		for _, target := range assignment.Lhs {
			text := strings.TrimLeft(types.ExprString(target), "*(")
			if pkg, _, ok := strings.Cut(text, "."); ok && s.imports(pkg) {
				found = append(found, finding{s.path, text})
			}
		}
	}
	return found
}

func TestNoParameterTravelsInAContext(t *testing.T) {
	rule{
		find:   findContextValues,
		advice: "pass the value as an argument",
		exceptions: map[string]string{
			"codec.headersKey":      "public API: headers follow a request through the user's code",
			"parley.storedKey":      "public API: a handler reads its transaction and attempt from its context",
			"unicast.jobKey":        "passes through the user's middleware to Slots.Acquire",
			"wiring.SentKey":        "passes through the function of a reserved topic",
			"wiring.JobOriginKey":   "passes through the function of a reserved topic",
			"overload.ContextKey":   "passes through the user's middleware to Slots.Acquire",
			"pubsub.deliveryKey":    "passes through the user's middleware",
			"access.callerKey":      "passes through the function of a reserved topic",
			"wiring.jobSlotKey":     "passes through the function of a reserved topic",
			"wiring.queryKey":       "passes through unicast.Handler, whose signature is released",
			"netconn.routeKey":      "net/http passes only the context to a dial function",
			"server.callerKey":      "net/http passes only the context from a connection to its requests",
			"mlnet.joinProgressKey": "belongs to one join, like its deadline; the steps also run outside of joins",
			"mlnet.limitKey":        "is the context's own deadline, which can be extended",
			"timeout.contextKey":    "is the context's own deadline, which can be paused",
		},
		examples: []string{
			`func f() { context.WithValue(ctx, key{}, 1) }`,
			`func f() { _ = ctx.Value(key{}) }`,
		},
	}.enforce(t)
}

// findContextValues finds the keys that are stored in contexts or read from them.
func findContextValues(sources []source) (found []finding) {
	for _, s := range sources {
		for call := range nodesOf[*ast.CallExpr](s.syntax) {
			name := types.ExprString(call.Fun)
			var key ast.Expr
			switch {
			case name == "context.WithValue":
				key = call.Args[1]
			case name == "ctx.Value":
				key = call.Args[0]
			default:
				continue
			}
			if literal, ok := key.(*ast.CompositeLit); ok {
				key = literal.Type
			}
			found = append(found, finding{s.path, s.qualified(key)})
		}
	}
	return found
}

func TestDependenciesAreNotOptional(t *testing.T) {
	const (
		perHandler    = "a Mux selects the handler for each message"
		perConnection = "differs from one connection to the next"
		simulated     = "differs between the real and the simulated network"
		stored        = "only recovers the type of a stored value"
	)
	rule{
		find:   findInterfaceAssertions,
		advice: "make the interface a declared dependency",
		exceptions: map[string]string{
			"unicast.Limiter":             perHandler,
			"wiring.Starter":              perHandler,
			"unicast.StreamHandler":       perHandler,
			"unicast.TopicChecker":        perHandler,
			"unicast.wrapper":             perHandler,
			"wiring.GroupTopicChecker":    perHandler,
			"wiring.GroupLoader":          perHandler,
			"wiring.StreamWrapper":        perHandler,
			"wiring.BroadcastTaker":       "resolved once, for the handler of a Broadcaster",
			"underlay.Machine":            simulated,
			"underlay.Host":               simulated,
			"wiring.Taker":                perHandler,
			"tcp.Lingerer":                perConnection,
			"underlay.ClosedConn":         perConnection,
			"underlay.HalfCloser":         perConnection,
			"underlay.ProgressConn":       perConnection,
			"underlay.RetransmittingConn": perConnection,
			"cluster.closer":              stored,
			"wiring.JobSlot":              stored,
			"wiring.Reasoner":             "differs from one error to the next",
			"agent.joinedError":           "differs from one error to the next",
			"share.Differ":                "resolved once, by the constructor of a shared state",
			"pki.publicKey":               "package crypto declares public keys as any",
		},
		examples: []string{
			`func f() { _, _ = dir.(interface{ IsLeaf() bool }) }`,
			`type leafy interface{ IsLeaf() bool }; func f() { switch dir.(type) { case leafy: } }`,
		},
	}.enforce(t)
}

// Without a compile-time assertion, renaming a method would still compile, and would silently disable a feature.
func TestOptionalInterfacesHaveCompileTimeAssertions(t *testing.T) {
	rule{
		find: func(sources []source) (found []finding) {
			asserted := make(map[string]bool)
			for _, s := range sources {
				for global := range s.globals() {
					if global.Names[0].Name == "_" && global.Type != nil {
						asserted[s.qualified(global.Type)] = true
					}
				}
			}
			for _, f := range findInterfaceAssertions(sources) {
				if !asserted[f.subject] {
					found = append(found, f)
				}
			}
			return found
		},
		advice: "name the interface, and add var _ INTERFACE = ... to each implementation",
		exceptions: map[string]string{
			"agent.joinedError":    "package errors implements it",
			"cluster.closer":       "the function that stores the value takes this type",
			"wiring.JobSlot":       "the function that stores the value takes this type",
			"wiring.StreamWrapper": "module otelparley implements it, and has the assertion",
		},
		examples: []string{`type leafy interface{ IsLeaf() bool }; func f() { _ = dir.(leafy) }`},
	}.enforce(t)
}

// findInterfaceAssertions finds type assertions to an anonymous interface or to an interface declared in sources.
func findInterfaceAssertions(sources []source) (found []finding) {
	declared := make(map[string]bool)
	for _, s := range sources {
		for spec := range nodesOf[*ast.TypeSpec](s.syntax) {
			if _, ok := spec.Type.(*ast.InterfaceType); ok {
				declared[s.qualified(spec.Name)] = true
			}
		}
	}
	for _, s := range sources {
		for node := range ast.Preorder(s.syntax) {
			for _, typ := range assertedTypes(node) {
				if _, isAnonymous := typ.(*ast.InterfaceType); isAnonymous || declared[s.qualified(typ)] {
					found = append(found, finding{s.path, s.qualified(typ)})
				}
			}
		}
	}
	return found
}

// assertedTypes returns the types named in a type assertion or type switch.
func assertedTypes(node ast.Node) (asserted []ast.Expr) {
	switch n := node.(type) {
	case *ast.TypeAssertExpr:
		if n.Type != nil {
			asserted = append(asserted, n.Type)
		}
	case *ast.TypeSwitchStmt:
		for _, clause := range n.Body.List {
			asserted = append(asserted, clause.(*ast.CaseClause).List...)
		}
	}
	return asserted
}
