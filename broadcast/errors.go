package broadcast

import (
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/messaging/pattern"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
)

var (
	// ErrClosed means that the Broadcaster is closed. It also matches net.ErrClosed.
	ErrClosed error = closedError{}
	// ErrReservedTopic means that the topic starts with '$', which is reserved for Parley. It is the same
	// value as unicast.ErrReservedTopic.
	ErrReservedTopic = pattern.ErrReserved
	// ErrAlone means that a reliable broadcast had no recipient, because no other member is alive, or
	// the others are all shutting down. A program that may run as a single node can ignore it.
	ErrAlone = errors.New("no other member is alive")
	// ErrListedDown is the error in Receipt.Unreached for a member that another member reports as down. It
	// occurs only on observers.
	ErrListedDown = errors.New("lists it as failed or just left")
)

type closedError struct{}

func (closedError) Error() string        { return "broadcaster closed" }
func (closedError) Is(target error) bool { return target == net.ErrClosed }

// PartialError reports the members that did not handle a reliable broadcast, or may not have. errors.Is and errors.As
// match if any one member's error does, so a match does not mean that it is safe to repeat the whole broadcast.
type PartialError struct {
	ID      codec.ID // identifies the message
	Handled int      // members whose handler returned nil
	Written int      // members that were sent the message but confirm nothing; see Receipt.Written
	// Failed holds the errors by member name, and is never empty. If all recipients were counted in Written, it lists
	// those members.
	Failed map[string]error
}

// Error lists up to three of the failed members, sorted by name.
func (e *PartialError) Error() string {
	const shown = 3
	var s strings.Builder
	switch failed := countNodes(e.Failed); {
	case errors.Is(e, errUnconfirmed):
		s.WriteString("broadcast: no handler confirmed the message: ")
	case failed == 0:
		s.WriteString("broadcast: the list of recipients is incomplete: ")
	default:
		fmt.Fprintf(&s, "broadcast: %d of %d members failed: ", failed, failed+e.Handled+e.Written)
	}
	for i, name := range e.Names() {
		if i == shown {
			fmt.Fprintf(&s, "; and %d more", len(e.Failed)-shown)
			break
		}
		if i > 0 {
			s.WriteString("; ")
		}
		fmt.Fprintf(&s, "%s: %v", name, e.Failed[name])
	}
	return s.String()
}

// Names returns the names of the failed members, sorted.
func (e *PartialError) Names() []string {
	names := make([]string, 0, len(e.Failed))
	for name := range e.Failed {
		names = append(names, name)
	}
	slices.Sort(names)
	return names
}

// Unwrap returns the errors of the failed members, sorted by member name.
func (e *PartialError) Unwrap() []error {
	errs := make([]error, 0, len(e.Failed))
	for _, name := range e.Names() {
		errs = append(errs, e.Failed[name])
	}
	return errs
}

// A refusal is an error that carries a reply status. The Messenger replies with that status instead of a generic
// handler error.
type refusal struct {
	status wirefmt.Status
	text   string
}

func (r *refusal) Error() string               { return r.text }
func (r *refusal) ReplyStatus() wirefmt.Status { return r.status }

func isNoListener(err error) bool {
	rejection, ok := errors.AsType[interface {
		error
		ReplyStatus() wirefmt.Status
	}](err)
	return ok && rejection.ReplyStatus() == wirefmt.StatusNoHandler
}

var (
	errUnconfirmed = errors.New("the node does not confirm broadcasts; call broadcast.Open on it or, if it has, upgrade it")

	errNoHandler = &refusal{wirefmt.StatusNoHandler, "the node does not handle broadcasts; pass a handler to broadcast.Open"}
	errClosing   = &refusal{wirefmt.StatusClosing, "the node's broadcaster is closing"}
	errBusy      = &refusal{wirefmt.StatusBusy, "the node's broadcast queue is full"}
	errNotBegun  = &refusal{wirefmt.StatusBusy, "not started before the deadline"}

	errOvertaken = &refusal{wirefmt.StatusBusy, "superseded by a broadcast that the sender sent after a restart"}
	errForbidden = &refusal{wirefmt.StatusForbidden, "the node's policy does not allow the broadcast"}

	errNotAcked = errors.New("this node accepts reliable broadcasts only over acknowledged connections")
)

func malformed(format string, args ...any) *refusal {
	return &refusal{wirefmt.StatusMalformed, fmt.Sprintf(format, args...)}
}

func checkTopic(topic string) error {
	if protocol.IsReserved(topic) {
		return fmt.Errorf("topic %q: %w", topic, ErrReservedTopic)
	}
	return codec.ValidTopic(topic)
}
