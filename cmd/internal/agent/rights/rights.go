// Package rights implements authorization for the callers of an agent.
//
// Package server authenticates each caller and assigns it [Rights]. The agent's user and root get [Owner]. Members of
// the socket's group and holders of a token or ticket get [Program], unless scopes restrict them ([Scoped]). Packages
// server and session call one of the Check methods before they serve a request or frame.
package rights

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/protocol"
)

// Rights describes what one caller may do. The zero value allows nothing. Its methods return faults with
// api.CodeForbidden.
type Rights struct {
	level  level
	scopes []Scope // used only if level is restricted
}

type level int

const (
	restricted level = iota
	program
	owner
)

var (
	// Owner may do everything.
	Owner = Rights{level: owner}
	// Program may send and receive everything and use all maps, and cannot administer the agent.
	Program = Rights{level: program}
)

// Scoped returns the rights to do what any of the scopes allows, and nothing else.
func Scoped(scopes ...Scope) Rights { return Rights{scopes: scopes} }

func (r Rights) IsOwner() bool { return r.level == owner }

func (r Rights) IsScoped() bool { return r.level == restricted }

func (r Rights) CheckOwner(what string) error {
	if r.IsOwner() {
		return nil
	}
	return forbidden("permission denied: %s is only for the agent's user and root, and this user may only send and receive; repeat the command with sudo", what)
}

// CheckProgram requires at least the rights of [Program]. It is for calls that no scope can allow.
func (r Rights) CheckProgram(what string) error {
	if r.IsScoped() {
		return forbidden("no scope allows %s; use a token without scopes", what)
	}
	return nil
}

// Check requires the right to perform an operation of the given kind on name. If name is a pattern, one pattern of one
// scope must cover everything that name matches.
func (r Rights) Check(kind, name string) error {
	// Every caller that may run a query needs this topic, so the members scope grants it.
	if kind == api.KindRequest && name == protocol.TopicQuery {
		kind, name = kindMembers, all
	}
	if !r.IsScoped() || slices.ContainsFunc(r.scopes, func(s Scope) bool { return s.allows(kind, name) }) {
		return nil
	}
	return forbidden("this token or ticket does not have the scope %.300q; ask its issuer for one that does", kind+" "+name)
}

func (r Rights) CheckMembers() error { return r.Check(kindMembers, all) }

// CheckQuery requires the rights to send a request to many nodes. The results list the nodes, so the right to send
// requests is not enough.
func (r Rights) CheckQuery(topic string) error {
	return cmp.Or(r.Check(api.KindRequest, topic), r.CheckMembers())
}

func (r Rights) CheckReadMap(name string) error { return r.Check(kindRead, name) }

func (r Rights) CheckWriteMap(name string) error { return r.Check(kindWrite, name) }

func (r Rights) CheckListener(o api.ListenOptions) error {
	if o.Watch && !o.Answer {
		return r.checkAttachment(kindWatch, o)
	}
	return r.checkAttachment(kindListen, o)
}

func (r Rights) CheckSubscription(o api.ListenOptions) error {
	return r.checkAttachment(kindSubscribe, o)
}

func (r Rights) checkAttachment(kind string, o api.ListenOptions) error {
	if len(o.Topics) == 0 {
		o.Topics = []string{all}
	}
	for _, topic := range o.Topics {
		if err := r.Check(kind, topic); err != nil {
			return err
		}
	}
	for _, group := range o.Groups {
		if err := r.Check(kindEnter, strings.TrimPrefix(group, "@")); err != nil {
			return err
		}
	}
	return nil
}

func (r Rights) CheckCovers(other Rights) error {
	if r.level < other.level {
		return forbidden("this token cannot grant more than it has")
	}
	for _, s := range other.scopes {
		for _, kind := range s.kinds {
			for _, name := range s.names {
				if err := r.Check(kind, name); err != nil {
					return err
				}
			}
		}
	}
	return nil
}

func forbidden(format string, args ...any) error {
	return api.NewFault(api.CodeForbidden, "", fmt.Sprintf(format, args...), nil)
}
