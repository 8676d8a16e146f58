package architecture

import (
	"go/ast"
	"go/token"
	"go/types"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// Some wire formats carry only the text of an error. A package parses such texts from other processes in its
// peertext.go, and package wiretext pins them.
func TestNoDecisionDependsOnErrorText(t *testing.T) {
	const (
		fromPeer   = "the text comes from a peer"
		memberlist = "memberlist keeps only the text of its errors"
		tls        = "crypto/tls does not export this error"
		oneLine    = "it only joins the lines of the text"
	)
	rule{
		find:   findErrorTextMatches,
		advice: "use errors.Is or errors.As; parse the text of another process in peertext.go",
		exceptions: map[string]string{
			"cluster.explainRejection":    fromPeer,
			"trust.RejectedError.advice":  fromPeer,
			"trust.seedsError":            fromPeer,
			"unicast.outcome":             fromPeer,
			"agent.Agent.reload":          oneLine,
			"agent.describeStop":          oneLine,
			"cluster.explainExchange":     memberlist,
			"mlnet.LogAdapter.Write":      memberlist,
			"sockerr.MentionsBrokenConn":  memberlist,
			"fsutil.IsFull":               "bbolt keeps only the text of some errors",
			"middlebox.IsAlert":           tls,
			"replica.voter.maintainFiles": "the Error method of a Raft future returns an error, not a text",
			"mlnet.Security.Server":       tls,
			"netconn.cause":               tls,
		},
		examples: []string{
			`func f() bool { return strings.Contains(err.Error(), "x") }`,
			`func f() bool { return text == errStale.Error() }`,
			`func f() bool { text := err.Error(); return pattern.MatchString(text) }`,
			`func f() { switch err.Error() { case "x": } }`,
			`func f() string { return strings.Replace(err.Error(), "x", "y", 1) }`,
			`func f() bool { return strings.HasSuffix(fault.Message, "x") }`,
			`func f() string { why := fault.Why(); return strings.Replace(why, "x", "", 1) }`,
			`func f() { before, _, _ := strings.Cut(text, wiretext.DidYouMean) }`,
			`func f() { before, _ := wiretext.CutSuggestion(text) }`,
		},
	}.enforce(t)
}

var matchesText = regexp.MustCompile(`^strings\.(Contains|Has|Cut|Index|LastIndex|EqualFold|TrimPrefix|TrimSuffix|Replace|Split)|\.(Match|Find)\w*String`)

func findErrorTextMatches(sources []source) (found []finding) {
	for _, s := range sources {
		for name, fn := range s.functions() {
			if path.Base(s.path) != "peertext.go" && matchesErrorText(fn) {
				found = append(found, finding{s.path, name})
			}
		}
	}
	return found
}

// matchesErrorText reports whether fn compares or searches the result of an Error method, or a variable that holds it.
func matchesErrorText(fn *ast.FuncDecl) bool {
	variables := make(errorTexts)
	for node := range ast.Preorder(fn) {
		var operands []ast.Expr
		switch n := node.(type) {
		case *ast.AssignStmt:
			for i, value := range n.Rhs {
				if variables.contains(value) {
					variables[types.ExprString(n.Lhs[i])] = true
				}
			}
		case *ast.BinaryExpr:
			if (n.Op == token.EQL || n.Op == token.NEQ) && types.ExprString(n.Y) != `""` {
				operands = []ast.Expr{n.X, n.Y}
			}
		case *ast.CallExpr:
			if types.ExprString(n.Fun) == "wiretext.CutSuggestion" {
				return true
			}
			if matchesText.MatchString(types.ExprString(n.Fun)) {
				if slices.ContainsFunc(n.Args, isFaultText) {
					return true
				}
				operands = n.Args
			}
		case *ast.SwitchStmt:
			operands = []ast.Expr{n.Tag}
		case *ast.CaseClause:
			operands = n.List
		}
		if slices.ContainsFunc(operands, variables.contains) {
			return true
		}
	}
	return false
}

// errorTexts is the set of a function's variables that hold the text of an error.
type errorTexts map[string]bool

// contains reports whether the value of expr includes the text of an error.
func (variables errorTexts) contains(expr ast.Expr) bool {
	switch e := expr.(type) {
	case *ast.Ident:
		return variables[e.Name]
	case *ast.BinaryExpr:
		return e.Op == token.ADD && (variables.contains(e.X) || variables.contains(e.Y))
	case *ast.CallExpr:
		method, ok := e.Fun.(*ast.SelectorExpr)
		return ok && (method.Sel.Name == "Error" || method.Sel.Name == "Why") && len(e.Args) == 0
	}
	return false
}

var faultText = regexp.MustCompile(`\.(Message|Reason|Cause|Advice|Suggestion|Why|Warning|Error|DidYouMean)$`)

// isFaultText reports whether expr is a text field of a fault, a receipt or a job, or the start of a suggestion.
func isFaultText(expr ast.Expr) bool { return faultText.MatchString(types.ExprString(expr)) }

// Editing a fault's Message directly makes it disagree with the other fields, and the next rendering discards the
// edit.
func TestOnlyOneFunctionRendersAFault(t *testing.T) {
	find := inFunctions(func(node ast.Node) bool {
		assignment, ok := node.(*ast.AssignStmt)
		if !ok || len(assignment.Lhs) != len(assignment.Rhs) {
			return false
		}
		for i, target := range assignment.Lhs {
			if !strings.HasSuffix(types.ExprString(target), ".Message") {
				continue
			}
			switch value := assignment.Rhs[i].(type) {
			case *ast.BinaryExpr:
				return true
			case *ast.CallExpr:
				return makesText.MatchString(types.ExprString(value.Fun))
			}
			return assignment.Tok == token.ADD_ASSIGN || isFaultText(assignment.Rhs[i])
		}
		return false
	})
	rule{
		find: func(sources []source) []finding { // client.Error.Message is plain text, not rendered from parts
			return slices.DeleteFunc(find(sources), func(f finding) bool { return path.Dir(f.path) == "client" })
		},
		advice:     "change the fault's parts with a method such as Prefixed or WithAdvice",
		exceptions: map[string]string{"api.Fault.render": "it is that function"},
		examples: []string{
			`func f() { fault.Message += "x" }`,
			`func f() { fault.Code, fault.Message = code, "x: "+fault.Message }`,
			`func f() { fault.Message = fmt.Sprintf("%s", x) }`,
			`func f() { fault.Message = fault.Reason }`,
		},
	}.enforce(t)
}

var makesText = regexp.MustCompile(`^(strings|fmt)\.|^sprintf$`)

// apiCall.fault removes name suggestions for callers with restricted scopes. A route that converted an error itself
// would bypass that filter.
func TestEveryFaultOfTheServerPassesOneFilter(t *testing.T) {
	rule{
		find: inFunctions(func(node ast.Node) bool {
			call, ok := node.(*ast.CallExpr)
			return ok && (types.ExprString(call.Fun) == "asFault" || strings.HasSuffix(types.ExprString(call.Fun), ".WithoutSuggestion"))
		}),
		advice: "use apiCall.fault",
		exceptions: map[string]string{
			"server.apiCall.fault":     "it is the filter",
			"server.apiCall.authorize": "its result is an error, which passes the filter later",
		},
		examples: []string{`func f() { respond(asFault(err)) }`, `func f() { respond(fault.WithoutSuggestion()) }`},
	}.enforce(t)
}

// The filter in apiCall.fault removes only the fault's Suggestion field, so the agent must not put a suggestion in
// any other text.
func TestAgentKeepsSuggestionsInTheirField(t *testing.T) {
	find := inFunctions(func(node ast.Node) bool {
		if literal, ok := node.(*ast.BasicLit); ok {
			return strings.Contains(literal.Value, "did you mean")
		}
		name, ok := node.(*ast.SelectorExpr)
		return ok && slices.Contains([]string{"wiretext.DidYouMean", "suggest.Hint", "suggest.Offer"}, types.ExprString(name))
	})
	rule{
		find: func(sources []source) []finding {
			return find(slices.DeleteFunc(slices.Clone(sources), func(s source) bool {
				return !answersCallers.MatchString(s.path) || path.Base(s.path) == "peertext.go"
			}))
		},
		advice: "use Fault.Suggesting with api.DidYouMean",
		exceptions: map[string]string{
			"api.DidYouMean":                "it words the suggestion",
			"server.route.checkPublicQuery": "it suggests only the names of parameters",
			"unicast.Messenger.topicHint":   "its text is for a peer, whose agent parses it",
		},
		examples: []string{`func f() string { return "unknown; did you mean " + name }`, `func f() string { return suggest.Hint(name, names, "") }`},
	}.enforce(t)
}

var answersCallers = regexp.MustCompile(
	`^(cmd/internal/agent/([^/]*$|(hub|mapset|server|session)/)|(cmd/internal/replicated/sharedoutbox|internal/control/api|unicast)/)`)

// inFunctions returns a finder that reports each function containing a matching syntax node.
func inFunctions(matches func(ast.Node) bool) func([]source) []finding {
	return func(sources []source) (found []finding) {
		for _, s := range sources {
			for name, fn := range s.functions() {
				if slices.ContainsFunc(slices.Collect(ast.Preorder(fn)), matches) {
					found = append(found, finding{s.path, name})
				}
			}
		}
		return found
	}
}
