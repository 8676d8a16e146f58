package api

import (
	"errors"
	"time"

	"github.com/parley-mesh/parley/codec"
)

// SeqDrain is the seq of an Answer that asks for no further messages. The listener still receives the messages that are
// already queued for it. If the verdict is Declined, the listener instead stops immediately, and a ListenerLagged event
// counts those messages.
const SeqDrain = 0

// MaxSlots is the maximum number of messages that one listener handles concurrently.
const MaxSlots = 1024

// MaxReason bounds the error text of an Answer, in bytes.
const MaxReason = 4 << 10

type ListenOptions struct {
	Topics []string // unicast.Mux patterns; none means all topics
	Answer bool     // the listener answers messages; each message goes to one such listener
	Slots  int      // with Answer: number of concurrent messages; at least 1
	Paused bool     // with Answer: deliver no message before the first ListenerReport
	Limit  int      // total number of messages; 0 means no limit
	Watch  bool     // the listener gets copies, which never count as handled
	Groups []string // such as "@workers"; the node is a member while the listener is attached

	// Timeout limits the time to answer a message; 0 means no limit. A listener that runs commands sends its timeout in
	// a ListenerReport instead.
	Timeout time.Duration

	// These fields let a listener keep its stored jobs across a reconnect. They require Answer.
	Resume string   // a secret that identifies the listener when it reconnects
	Held   []string // IDs of the jobs that the client still has; non-nil if it is reconnecting
	// ReturnTime is how long the listener's jobs wait for it to reconnect. They do not wait if the client canceled the
	// listener (ErrListenerCancelled).
	ReturnTime time.Duration

	// IsRemote is set for a subscriber or a session at the gateway. It is never sent over the socket.
	IsRemote bool

	// NoAnswers is set if the agent confirms each message on behalf of the client, once it has written the message.
	// It is never sent over the socket.
	NoAnswers bool

	// Lanes is set if the client handles messages with the same Message.Lane in order and one at a time. It comes from
	// the session's hello.
	Lanes bool

	// Process identifies the client process, whose listeners all crash together. It is comparable, is nil if unknown,
	// and is never sent over the socket.
	Process any

	// Sink, if set, may receive messages that would otherwise be yielded as events. It is never sent over the socket.
	//
	// A subscription that has a Sink, but neither Answer nor Groups, is a streaming subscription. Its client answers
	// only the messages that have a Seq.
	Sink Sink
}

// ErrListenerCancelled is the context's cause when a client cancels its listener.
var ErrListenerCancelled = errors.New("the client canceled the listener")

// ListenerEvent is one item in the stream of a listener or subscriber: a message, or a notice such as a cancellation.
// A session sends it as a frame.
type ListenerEvent struct {
	Type       string // attached, message, cancel, lagged, end
	ListenerID string // attached: identifies the listener in Answer
	Agent      string // attached: the node's name
	Warning    string // attached: a publisher has not confirmed the subscription
	Reason     string // cancel: why the work must stop immediately; empty if the sender merely gave up
	Seq        uint64 // identifies the message in Answer
	Message    *Message
	Lost       int // lagged: messages this listener missed
}

const (
	ListenerAttached = "attached" // first; has ListenerID and Agent
	ListenerMessage  = "message"  // to be answered with Seq
	ListenerCancel   = "cancel"   // the sender no longer waits for the answer to Seq
	ListenerLagged   = "lagged"   // messages were missed because the listener was slow, or by its node
	ListenerMark     = "mark"     // to be answered with Seq once all earlier streamed messages are handled
	ListenerEnd      = "end"      // the limit was reached; nothing follows

	// A client generates these locally. They are never sent over the socket.
	ListenerIdle    = "idle"    // no further event is ready
	ListenerWarning = "warning" // the agent rejected an answer or report, or the stream was cut short; has Warning
)

type Message struct {
	Time  time.Time `json:"time"` // time of arrival
	Kind  string    `json:"kind"` // push, send, request, broadcast, outbox, publish, kept
	ID    string    `json:"id"`
	From  string    `json:"from"` // empty when Plain
	Topic string    `json:"topic"`
	Body  []byte    `json:"body"` // shared by all listeners: read only

	Group  string `json:"group,omitempty"`  // the group that it was sent to
	Proven bool   `json:"proven,omitempty"` // a certificate authenticates From
	Plain  bool   `json:"plain,omitempty"`  // the sender is an SP program, not a node
	Remote string `json:"remote,omitempty"` // the sender's address; empty for local messages and broadcasts

	Headers codec.Headers `json:"headers,omitzero"`

	// Deadline is when the sender of a send, request or reliable broadcast stops waiting. Only frames carry it.
	Deadline time.Time `json:"-"`

	// Expires is when the message's time to live ends, on the agent's clock; zero if it has none. Only the frames for
	// a local client carry it.
	Expires time.Time `json:"-"`

	// Lane is not 0 if the message must wait for the earlier ones with the same Lane. Only frames carry it.
	Lane uint64 `json:"-"`

	// These fields are set only for a stored message.
	JobID       string `json:"job_id,omitempty"`       // the ID that the producer received; empty if unknown
	Attempt     int    `json:"attempt,omitempty"`      // starts at 1; 0 if the sender does not report it
	WantsResult bool   `json:"wants_result,omitempty"` // the sender stores the reply
}

// HasExpired reports whether it is too late to start a handler for m.
func (m *Message) HasExpired() bool { return !m.Expires.IsZero() && time.Now().After(m.Expires) }

// ListenerReport is the state of a listener that runs commands. The listener sends it to the agent after each change.
type ListenerReport struct {
	Slots int `json:"slots"` // current capacity, including the messages in progress
	CommandState
}
