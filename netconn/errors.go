package netconn

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"strings"

	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/unicast"
)

// Errors for use with errors.Is. The first six are returned inside a [*DialError]. ErrNoListener, ErrForbidden, ErrBusy
// and ErrClosing also match the errors of the same names in package unicast, and any aliases in package parley.
var (
	// ErrNoListener means that the node has no listener with that name, or that nothing is listening on the
	// local port that an agent exposes.
	ErrNoListener error = &sharedError{"the node has no such listener", unicast.ErrNoListener}

	// ErrNotInGroup means that the node has left the group, and this node had not yet learned of it.
	ErrNotInGroup = errors.New("the node is no longer a member of the group")

	// ErrForbidden means that a policy denies the connection. Open connections also fail with it if a policy
	// change denies them.
	ErrForbidden error = &sharedError{"the policy does not allow it", unicast.ErrForbidden}

	// ErrBusy means that the remote node has reached its Config.Backlog or Config.MaxAccepted.
	ErrBusy error = &sharedError{"the node is busy", unicast.ErrBusy}

	// ErrClosing means that the node is shutting down.
	ErrClosing error = &sharedError{"the node is shutting down", unicast.ErrClosing}

	// ErrUnsupported means that the node has no Network.
	ErrUnsupported = errors.New("the node does not accept connections")

	// ErrLost is wrapped in the error from Read or Write if the connection broke without being closed
	// gracefully by either end.
	ErrLost = errors.New("connection lost")

	// ErrInUse means that this node already has a listener of that name.
	ErrInUse = errors.New("this node already has that listener")

	// ErrClosed means that this node has stopped. It also matches net.ErrClosed.
	ErrClosed error = closedError{}
)

type sharedError struct {
	text       string
	unicastErr error
}

func (e *sharedError) Error() string        { return e.text }
func (e *sharedError) Is(target error) bool { return target == e.unicastErr }

type closedError struct{}

func (closedError) Error() string        { return "node is closed" }
func (closedError) Is(target error) bool { return target == net.ErrClosed }

type timeoutError struct{}

func (timeoutError) Error() string { return os.ErrDeadlineExceeded.Error() }
func (timeoutError) Unwrap() []error {
	return []error{os.ErrDeadlineExceeded, context.DeadlineExceeded}
}

// DialError is returned when a dial fails. No application data has been sent.
type DialError struct {
	Target   string // the node or group
	Listener string

	// Err is the cause. For a group, it wraps the errors from all members that were tried.
	Err error
}

func (e *DialError) Error() string {
	return fmt.Sprintf("netconn: dial %s of %s: %v", e.Listener, e.Target, e.Err)
}

func (e *DialError) Unwrap() error { return e.Err }

// Timeout reports whether the dial timed out, because of either [Config.DialTimeout] for a node that was tried
// or the context's deadline.
func (e *DialError) Timeout() bool { return errors.Is(e.Err, context.DeadlineExceeded) }

// A groupError reports why no member accepted a connection. Each error begins with a member's name.
type groupError []error

const membersNamed = 4

func (e groupError) Error() string {
	var texts []string
	for _, err := range e[:min(len(e), membersNamed)] {
		texts = append(texts, err.Error())
	}
	if len(e) > membersNamed {
		texts = append(texts, fmt.Sprintf("and %d more", len(e)-membersNamed))
	}
	return "no member accepted the connection: " + strings.Join(texts, "; ")
}

func (e groupError) Unwrap() []error { return e }

func refusal(request wirefmt.DialRequest, answer wirefmt.DialAnswer) error {
	switch answer.Status {
	case wirefmt.DialAccepted:
		return nil
	case wirefmt.DialNoListener:
		if answer.Text == "" {
			return fmt.Errorf("%w (call Listen(%q) on that node)", ErrNoListener, request.Listener)
		}
		if reason, isDown := strings.CutPrefix(answer.Text, downPrefix(request.Listener)); isDown {
			return downError{&wiring.PortDownError{Reason: reason}}
		}
		return fmt.Errorf("%w (%w)", ErrNoListener, &wiring.OtherListenersError{Names: answer.Text})
	case wirefmt.DialNotInGroup:
		return ErrNotInGroup
	case wirefmt.DialForbidden:
		return fmt.Errorf(`%w (that node's policy needs a line such as "node:%s dial %s")`, ErrForbidden, request.From, request.Listener)
	case wirefmt.DialBusy:
		return fmt.Errorf("%w: %s (try again later)", ErrBusy, answer.Text)
	case wirefmt.DialClosing:
		return ErrClosing
	}
	return fmt.Errorf("the node does not understand the request: %s", answer.Text)
}

// A reservedError reports that the policy's offer rules do not let a node provide a listener.
type reservedError struct{ *wiring.ReservedListenerError }

func reserved(node, listener string) error {
	return reservedError{&wiring.ReservedListenerError{Node: node, Listener: listener}}
}

func (e reservedError) Error() string {
	return fmt.Sprintf("%v (a line such as %q would allow it)", e.ReservedListenerError, e.Rule())
}

func (e reservedError) Unwrap() []error { return []error{e.ReservedListenerError, ErrForbidden} }

func lost(reason error) error { return fmt.Errorf("%w: %w", ErrLost, reason) }

// cause strips the operation and the IP addresses from an error of package net, because callers report the node's name
// instead.
func cause(err error) error {
	if op, ok := errors.AsType[*net.OpError](err); ok && op.Net == "tcp" && op.Error() == err.Error() {
		return op.Err
	}
	return err
}
