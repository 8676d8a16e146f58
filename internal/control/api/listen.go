package api

import (
	"errors"
	"time"

	"github.com/parley-mesh/parley/codec"
)

// SeqDrain is the seq of an Answer with which a listener asks for no further messages. It still gets those
// that wait for it. With the verdict Declined it ends at once, after a ListenerLagged that counts them.
const SeqDrain = 0

// MaxSlots bounds how many messages one listener answers at a time.
const MaxSlots = 1024

// MaxReason bounds the error text of an Answer, in bytes.
const MaxReason = 4 << 10

// ListenOptions configures a listener.
type ListenOptions struct {
	Topics []string // patterns of unicast.Mux; none means all
	Answer bool     // the listener answers messages; such listeners share them
	Slots  int      // answering: messages at a time; at least 1
	Paused bool     // answering: it gets no message before its first ListenerReport
	Limit  int      // messages in all; 0: no limit
	Watch  bool     // the listener gets copies, which never count as handled
	Groups []string // as "@workers"; the node is a member while the listener is attached

	// Timeout limits the time for the answer to a message; 0: no limit. A listener that runs commands reports its own.
	Timeout time.Duration

	// These let an answering listener of a session keep its stored jobs when its connection ends.
	Resume     string        // a secret that it shares with its successor
	Held       []string      // IDs of the jobs that its client has; not nil if the client returns
	ReturnTime time.Duration // for which its jobs wait for the successor, unless it ends with ErrListenerCancelled

	// Process is a comparable value that is equal for the listeners of one client, which crash together.
	// It is nil if unknown, and cannot cross the socket.
	Process any

	// Sink may get messages in place of the sequence of events. It cannot cross the socket.
	// With it, a subscription without Answer and Groups streams: only messages with a Seq are answered.
	Sink Sink
}

// ErrListenerCancelled is the cause that ends the context of a listener whose client has asked for that.
var ErrListenerCancelled = errors.New("the client canceled the listener")

// ListenerEvent is one item in the stream that the hub produces for a listener or subscriber: a message, or a notice
// such as a cancellation. The control socket sends it as a JSON line, and a session as a frame.
type ListenerEvent struct {
	Type       string   `json:"type"`              // attached, message, cancel, lagged, end
	ListenerID string   `json:"session,omitempty"` // attached: identifies the listener in Answer
	Agent      string   `json:"agent,omitempty"`   // attached: the node's name
	Warning    string   `json:"warning,omitempty"` // attached: a publisher has not confirmed the subscription
	Reports    bool     `json:"reports,omitempty"` // attached: the agent knows ListenerReport and the verdict Returned
	Reason     string   `json:"reason,omitempty"`  // cancel: why the work is to stop at once; empty if only its sender gave up
	Seq        uint64   `json:"seq,omitempty"`     // of the message, for Answer
	Message    *Message `json:"message,omitempty"` // set for ListenerMessage
	Lost       int      `json:"lost,omitempty"`    // lagged: messages this listener missed
}

// Types of ListenerEvent.
const (
	ListenerAttached = "attached" // first; has ListenerID and Agent
	ListenerMessage  = "message"  // to be answered with Seq
	ListenerCancel   = "cancel"   // the sender no longer waits for the answer to Seq
	ListenerLagged   = "lagged"   // messages were missed because the listener was slow
	ListenerMark     = "mark"     // to be answered with Seq when the earlier messages of a stream are handled
	ListenerEnd      = "end"      // the limit was reached; nothing follows

	// A client makes these for its own reader. They never cross the socket.
	ListenerIdle    = "idle"    // no further event is ready
	ListenerWarning = "warning" // the agent has rejected an answer or a report, or has broken off; has Warning
)

// Message is a message that has arrived at the agent.
type Message struct {
	Time  time.Time `json:"time"`  // of arrival
	Kind  string    `json:"kind"`  // push, send, request, broadcast, outbox, publish, kept
	ID    string    `json:"id"`    // identifies the message
	From  string    `json:"from"`  // empty when Plain
	Topic string    `json:"topic"` // as sent
	Body  []byte    `json:"body"`  // shared by all listeners: read only

	Group  string `json:"group,omitempty"`  // the group that it was sent to
	Proven bool   `json:"proven,omitempty"` // a certificate authenticates From
	Plain  bool   `json:"plain,omitempty"`  // the sender is an SP program, not a node
	Remote string `json:"remote,omitempty"` // the sender's address; empty for local messages and broadcasts

	Headers codec.Headers `json:"headers,omitzero"` // as sent

	// Deadline is when the sender of a send, request or reliable broadcast stops waiting. Only frames carry it.
	Deadline time.Time `json:"-"`

	// Only a stored message has these.
	JobID       string `json:"job_id,omitempty"`       // as its producer received it; empty if that is unknown
	Attempt     int    `json:"attempt,omitempty"`      // from 1; 0 if its sender is of an earlier release
	WantsResult bool   `json:"wants_result,omitempty"` // its sender keeps the reply
}

// ListenerReport is what a listener that runs commands tells its agent after each change.
type ListenerReport struct {
	Slots int `json:"slots"` // messages that it can have now, those that it has included
	CommandState
}
