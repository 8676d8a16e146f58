package rights

import (
	"slices"
	"testing"

	"github.com/parley-mesh/parley/internal/control/api"
)

// scoped returns the rights of a token with the given scopes.
func scoped(t *testing.T, lines ...string) Rights {
	t.Helper()
	var scopes []Scope
	for _, line := range lines {
		scope, err := ParseScope(line)
		if err != nil {
			t.Fatalf("%q: %v", line, err)
		}
		scopes = append(scopes, scope)
	}
	return Scoped(scopes...)
}

// tryEverything returns the result of each kind of check, for the topic, group or map "a".
func tryEverything(r Rights) map[string]error {
	a := []string{"a"}
	return map[string]error{
		"administer":       r.CheckOwner("leave"),
		"unscoped call":    r.CheckProgram("stats"),
		"members":          r.CheckMembers(),
		"send":             r.Check(api.KindSend, "a"),
		"request":          r.Check(api.KindRequest, "a"),
		"read":             r.CheckReadMap("a"),
		"write":            r.CheckWriteMap("a"),
		"subscribe":        r.CheckSubscription(api.ListenOptions{Topics: a}),
		"listen":           r.CheckListener(api.ListenOptions{Topics: a}),
		"watch":            r.CheckListener(api.ListenOptions{Topics: a, Watch: true}),
		"watch and answer": r.CheckListener(api.ListenOptions{Topics: a, Watch: true, Answer: true}),
	}
}

func TestRightsWithoutScopes(t *testing.T) {
	owner, program := tryEverything(Owner), tryEverything(Program)
	for action, err := range tryEverything(Rights{}) {
		if err == nil {
			t.Errorf("the zero value allows %q", action)
		}
		if owner[action] != nil {
			t.Errorf("Owner, %q: %v", action, owner[action])
		}
		if (program[action] != nil) != (action == "administer") {
			t.Errorf("Program, %q: %v", action, program[action])
		}
	}
}

func TestScopeAllowsOnlyItsKindsAndNames(t *testing.T) {
	for line, allowed := range map[string][]string{
		"send a":           {"send"},
		"send,request b a": {"send", "request"},
		"read a":           {"read"},
		"write a":          {"write"},
		"subscribe a":      {"subscribe"},
		"watch a":          {"watch"},
		"listen a":         {"listen", "watch", "watch and answer"},
		"members *":        {"members"},
		"* *":              {"send", "request", "subscribe"},
		"enter a":          nil,
		"* b":              nil,
		"read,write b":     nil,
	} {
		for action, err := range tryEverything(scoped(t, line)) {
			if want := slices.Contains(allowed, action); (err == nil) != want {
				t.Errorf("scope %q, %q: got %v, want allowed = %v", line, action, err, want)
			}
		}
	}
}

func TestListenerNeedsEveryTopicAndGroup(t *testing.T) {
	r := scoped(t, "listen,subscribe a b", "enter @workers")
	for _, tt := range []struct {
		topics, groups []string
		allowed        bool
	}{
		{[]string{"a", "b"}, nil, true},
		{[]string{"a", "c"}, nil, false},
		{nil, nil, false}, // a listener without topics receives all of them
		{[]string{"a"}, []string{"workers", "@workers"}, true},
		{[]string{"a"}, []string{"workers", "b"}, false},
	} {
		options := api.ListenOptions{Topics: tt.topics, Groups: tt.groups}
		listen, subscribe := r.CheckListener(options), r.CheckSubscription(options)
		if (listen == nil) != tt.allowed || (subscribe == nil) != tt.allowed {
			t.Errorf("%+v: listener: %v; subscription: %v", tt, listen, subscribe)
		}
	}
}

func TestTicketCannotExceedItsToken(t *testing.T) {
	token := scoped(t, "request,push orders.* prices", "listen events")
	for name, tt := range map[string]struct {
		token, ticket Rights
		allowed       bool
	}{
		"same scopes":          {token, token, true},
		"narrower scopes":      {token, scoped(t, "push orders.eu.* prices", "watch events"), true},
		"extra first topic":    {token, scoped(t, "push salaries prices"), false},
		"extra last topic":     {token, scoped(t, "push prices salaries"), false},
		"extra kind":           {token, scoped(t, "push,send prices"), false},
		"extra scope":          {token, scoped(t, "push prices", "members *"), false},
		"wider pattern":        {token, scoped(t, "push *"), false},
		"mix of two scopes":    {token, scoped(t, "listen prices"), false},
		"unscoped ticket":      {token, Program, false},
		"unscoped token":       {Program, token, true},
		"program grants owner": {Program, Owner, false},
	} {
		if err := tt.token.CheckCovers(tt.ticket); (err == nil) != tt.allowed {
			t.Errorf("%s: got %v, want allowed = %v", name, err, tt.allowed)
		}
	}
}
