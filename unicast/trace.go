package unicast

import (
	"errors"
	"fmt"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/failing"
	"github.com/parley-mesh/parley/unicast/internal/peer"
)

// Trace is a [CallOption] for Send, Request and Ping. The function is called on the caller's
// goroutine as each step of the call ends, with the step's error if it failed:
//
//	connect  a connection to the node was found or made; the detail is the URL that the node advertises
//	way      it follows connect in a cluster: "direct", "call-back" or "punched", and the address in use
//	relay    in place of those two: the named relay, or home of a leaf, carries the connection
//	slot     the call got its turn among Config.InFlight
//	encode   the envelope is ready
//	reply    the message was written, and the node has answered
//	retry    the attempt failed, and the pause before the next one is over
//
// Steps repeat with retries. A call to this node itself has none. Later versions may add steps.
type Trace func(step, detail string, err error)

func (t Trace) setIn(o *callOptions) { o.trace = t }

// step reports to the call's Trace, if it has one.
func (c *callState) step(name, detail string, failure *Error) {
	switch trace := c.options.trace; {
	case trace == nil:
		// The call is not traced.
	case failure == nil:
		trace(name, detail, nil)
	default:
		trace(name, detail, failure.Err)
	}
}

// traceWay reports the connection that the call has got.
func (c *callState) traceWay(l *peer.Link) {
	way := l.Way
	if way.Via != "" {
		c.step("relay", way.Via, nil)
		return
	}
	c.step("connect", l.Endpoint.URL, nil)
	if way.Addr.IsValid() {
		c.step("way", fmt.Sprintf("%s, %s", way.Kind, way.Addr), nil)
	}
}

// statusTopic is that of package status. Its queries count as pings, so that
// watching a node does not show as traffic.
const statusTopic = "$status"

// OnNoListener sets a function that is called for each message of a node that finds no listener.
// The function must not block or keep its arguments.
//
// Deprecated:
// It is for Parley's own packages. Use [Messenger.Stats], which counts such messages.
func (m *Messenger) OnNoListener(f func(from, topic string)) { m.onNoListener.Store(&f) }

func (m *Messenger) noteNoListener(env *codec.Envelope) {
	if f := m.onNoListener.Load(); f != nil && env.From != "" && !reservedTopic(env.Topic) {
		(*f)(env.From, env.Topic)
	}
}

// OnForbidden sets a function that is called for each message that the policy rejects.
// The function must not block or keep its arguments.
//
// Deprecated:
// It is for Parley's own packages. Use [Messenger.Stats], which counts such messages.
func (m *Messenger) OnForbidden(f func(from, kind, topic string)) { m.onForbidden.Store(&f) }

// NoteForbidden calls the function of OnForbidden.
//
// Deprecated:
// It is for Parley's own packages. Use [Messenger.Stats], which counts such messages.
func (m *Messenger) NoteForbidden(from, kind, topic string) {
	if f := m.onForbidden.Load(); f != nil {
		(*f)(from, kind, topic)
	}
}

// Failing returns the table in which all parts of the node record the results of their handlers.
//
// Deprecated:
// It is for Parley's own packages. Use [Mux.Use] to see the results of handlers.
func (m *Messenger) Failing() *failing.Table { return &m.failing }

// NoteHandled records the result of a handler that another part has called. A rejection does not count.
//
// Deprecated:
// It is for Parley's own packages. Use [Mux.Use] to see the results of handlers.
func (m *Messenger) NoteHandled(topic string, err error) {
	switch {
	case err == nil:
		m.failing.Handled(topic)
	case !IsRejection(err):
		m.noteResult(topic, codec.StatusHandlerError, err)
	}
}

// noteResult records the result of the Handler. A Failure is an answer, such as "not found".
func (m *Messenger) noteResult(topic string, s codec.Status, err error) {
	switch {
	case reservedTopic(topic):
		// Parley's own packages record their results under the user's topic.
	case s == codec.StatusOK || errors.As(err, new(*Failure)):
		m.failing.Handled(topic)
	case s == codec.StatusHandlerError, s == codec.StatusTimeout:
		m.failing.Failed(topic, fmt.Sprint(err), false)
	}
}
