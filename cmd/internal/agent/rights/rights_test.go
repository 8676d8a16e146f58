package rights

import (
	"errors"
	"path"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/internal/testutil/property"
)

// The model spells out the kinds, so that it does not share a mistake with the tables of the package.
var (
	messageKinds = []string{"push", "send", "request", "broadcast", "outbox", "publish"}
	namedKinds   = slices.Concat(messageKinds, []string{"subscribe", "listen", "watch", "enter", "read", "write"})
	testNames    = []string{"a", "b", "a.b"}
	testPatterns = slices.Concat(testNames, []string{"*", "a*", "*b", "a.*"})
)

// permission is a kind of action on a name or a pattern.
type permission struct{ kind, name string }

var seeMembers = permission{"members", "*"}

// caller has real rights, and a model of them.
type caller struct {
	rights      Rights
	isOwner     bool
	isScoped    bool
	permissions []permission
}

func (c caller) hasAll(needed ...permission) bool {
	for _, need := range needed {
		grants := func(p permission) bool {
			matches, _ := path.Match(p.name, need.name)
			return matches && p.kind == need.kind
		}
		if c.isScoped && !slices.ContainsFunc(c.permissions, grants) {
			return false
		}
	}
	return true
}

func permissionsFor(kind string, names []string) (all []permission) {
	for _, name := range names {
		all = append(all, permission{kind, strings.TrimPrefix(name, "@")})
	}
	return all
}

// drawScope returns the text of a valid scope, and the permissions that it grants.
func drawScope(t *rapid.T) (line string, granted []permission) {
	names := rapid.SliceOfN(rapid.SampledFrom(testPatterns), 1, 3).Draw(t, "names")
	kinds := rapid.SliceOfN(rapid.SampledFrom(namedKinds), 1, 5).Draw(t, "kinds")
	written := strings.Join(kinds, ",")
	switch rapid.SampledFrom([]string{"list", "list", "star", "members", "group"}).Draw(t, "form") {
	case "star":
		written, kinds = "*", append(slices.Clone(messageKinds), "subscribe")
	case "members":
		return "members *", []permission{seeMembers}
	case "group":
		written, kinds = "enter", []string{"enter"}
		names[0] = "@" + names[0]
	}
	if slices.Contains(kinds, "listen") {
		kinds = append(kinds, "watch")
	}
	for _, kind := range kinds {
		granted = append(granted, permissionsFor(kind, names)...)
	}
	return written + " " + strings.Join(names, " "), granted
}

func drawCaller(t *rapid.T) caller {
	switch rapid.SampledFrom([]string{"scoped", "scoped", "scoped", "scoped", "program", "owner", "zero"}).Draw(t, "caller") {
	case "owner":
		return caller{rights: Owner, isOwner: true}
	case "program":
		return caller{rights: Program}
	case "zero":
		return caller{isScoped: true}
	}
	c := caller{isScoped: true}
	var scopes []Scope
	for range rapid.IntRange(1, 4).Draw(t, "scopes") {
		line, granted := drawScope(t)
		scope, err := ParseScope(line)
		if err != nil {
			t.Fatalf("%q: got %v, want a scope", line, err)
		}
		scopes, c.permissions = append(scopes, scope), append(c.permissions, granted...)
	}
	c.rights = Scoped(scopes...)
	return c
}

func wantVerdict(t *rapid.T, action string, err error, wantAllowed bool) {
	t.Helper()
	if (err == nil) != wantAllowed {
		t.Fatalf("%s: got %v, want allowed = %v", action, err, wantAllowed)
	}
	if f, ok := errors.AsType[*api.Fault](err); err != nil && (!ok || f.Code != api.CodeForbidden) {
		t.Fatalf("%s: got %#v, want a fault with the code %s", action, err, api.CodeForbidden)
	}
}

func TestCallerMayDoExactlyWhatItsScopesPermit(t *testing.T) {
	property.Check(t, 300, func(t *rapid.T) {
		c := drawCaller(t)
		r := c.rights
		wantVerdict(t, "administer", r.CheckOwner("leave"), c.isOwner)
		wantVerdict(t, "call without a scope", r.CheckProgram("stats"), !c.isScoped)
		wantVerdict(t, "members", r.CheckMembers(), c.hasAll(seeMembers))
		for _, name := range append(slices.Clone(testNames), protocol.TopicQuery) {
			for _, kind := range messageKinds {
				need := permission{kind, name}
				if need == (permission{"request", protocol.TopicQuery}) {
					need = seeMembers
				}
				wantVerdict(t, kind+" "+name, r.Check(kind, name), c.hasAll(need))
			}
		}
		for _, name := range testNames {
			wantVerdict(t, "query "+name, r.CheckQuery(name), c.hasAll(permission{"request", name}, seeMembers))
			wantVerdict(t, "read "+name, r.CheckReadMap(name), c.hasAll(permission{"read", name}))
			wantVerdict(t, "write "+name, r.CheckWriteMap(name), c.hasAll(permission{"write", name}))
		}
	})
}

func TestListenerNeedsEveryTopicAndGroup(t *testing.T) {
	property.Check(t, 1000, func(t *rapid.T) {
		c := drawCaller(t)
		options := api.ListenOptions{
			Topics: rapid.SliceOfN(rapid.SampledFrom(testPatterns), 0, 3).Draw(t, "topics"),
			Groups: rapid.SliceOfN(rapid.SampledFrom([]string{"a", "@a", "@b"}), 0, 2).Draw(t, "groups"),
		}
		topics := options.Topics
		if len(topics) == 0 {
			topics = []string{"*"} // a listener without topics receives all of them
		}
		mayAttach := func(kind string) bool {
			return c.hasAll(permissionsFor(kind, topics)...) && c.hasAll(permissionsFor("enter", options.Groups)...)
		}
		wantVerdict(t, "subscribe", c.rights.CheckSubscription(options), mayAttach("subscribe"))
		wantVerdict(t, "listen", c.rights.CheckListener(options), mayAttach("listen"))
		options.Watch = true
		wantVerdict(t, "watch", c.rights.CheckListener(options), mayAttach("watch"))
		options.Answer = true
		wantVerdict(t, "watch and answer", c.rights.CheckListener(options), mayAttach("listen"))
	})
}

func TestTicketCannotExceedItsToken(t *testing.T) {
	property.Check(t, 1000, func(t *rapid.T) {
		token, ticket := drawCaller(t), drawCaller(t)
		isCovered := token.hasAll(ticket.permissions...) && (ticket.isScoped || !token.isScoped) && (!ticket.isOwner || token.isOwner)
		wantVerdict(t, "issue the ticket", token.rights.CheckCovers(ticket.rights), isCovered)
		wantVerdict(t, "issue a ticket with the same rights", token.rights.CheckCovers(token.rights), true)
	})
}
