package history

import "fmt"

type What string

const (
	evSender   What = "sender"   // a Sender is created
	evBegin    What = "begin"    // a call starts; a known number means a resend
	evReturn   What = "return"   // a call returns, or an accepted message is reported as unsent
	evHandle   What = "handle"   // a handler starts
	evDone     What = "done"     // a handler has returned
	evGarbage  What = "garbage"  // a handler received bytes that are not a valid message
	evUp       What = "up"       // an instance starts accepting messages
	evDown     What = "down"     // an instance has stopped
	evKilled   What = "killed"   // a process was killed, with its instances and calls
	evSuspend  What = "suspend"  // a process is suspended
	evResume   What = "resume"   // the process resumes
	evSees     What = "sees"     // a node's view of the live members changed
	evCut      What = "cut"      // a partition from one node to another starts
	evHeal     What = "heal"     // the partition heals
	evQueue    What = "queue"    // the state of a queue
	evShutdown What = "shutdown" // a shutdown has returned
	evEnter    What = "enter"    // an instance enters a group
	evExit     What = "exit"     // an instance leaves a group
	evResult   What = "result"   // the result of a stored message was queried
	evWrong    What = "wrong"    // the test itself detected a violation
)

// An Event is one line of a log file. N orders the events of one process, and At orders events across processes.
type Event struct {
	At      int64  `json:"t"` // nanoseconds since 1970; monotonic within a process
	N       uint64 `json:"n"` // sequence number within the process, from 1
	Process string `json:"p,omitempty"`
	What    What   `json:"e"`

	// These fields describe a message.
	Sender  uint64        `json:"s,omitempty"`
	Seq     uint64        `json:"q,omitempty"`
	Path    uint32        `json:"path,omitempty"`
	Size    int           `json:"size,omitempty"`
	Resent  bool          `json:"resent,omitempty"`  // begin: resent with the same bytes
	Outcome Outcome       `json:"o,omitempty"`       // return
	Late    int64         `json:"late,omitempty"`    // return: nanoseconds since the context was done, or 0
	Replied bool          `json:"replied,omitempty"` // return: with a reply
	Config  *SenderConfig `json:"sender,omitempty"`  // sender

	// These fields describe a node.
	Node     string   `json:"node,omitempty"`
	Instance uint64   `json:"i,omitempty"`
	Identity string   `json:"identity,omitempty"`
	Names    []string `json:"names,omitempty"` // sees
	From     string   `json:"from,omitempty"`  // cut, heal
	To       string   `json:"to,omitempty"`
	Bytes    int64    `json:"bytes,omitempty"` // queue
	Limit    int64    `json:"limit,omitempty"`
	Begun    int64    `json:"begun,omitempty"` // shutdown
	Promise  Promise  `json:"promise,omitempty"`
	Text     string   `json:"text,omitempty"` // an error, a problem with a reply, a violation, or a queue's name
}

// An Outcome is what a call reported about its message.
type Outcome uint8

const (
	Sending  Outcome = iota // the call has not returned
	Accepted                // queued, or on disk for an Outbox; nothing more is promised
	OK                      // the handler returned nil; for a Stream, an acknowledgement that may follow Accepted
	Failed                  // the handler failed
	Unknown                 // the message may or may not have been handled
	Refused                 // NOT DELIVERED: the message was not and will not be handled
	Unsent                  // accepted, but later reported as dropped; it will not be handled
)

func (o Outcome) String() string {
	switch o {
	case Sending:
		return "has not returned"
	case Accepted:
		return "accepted"
	case OK:
		return "handled"
	case Failed:
		return "handler failed"
	case Unknown:
		return "unknown"
	case Refused:
		return "not delivered"
	case Unsent:
		return "accepted but not sent"
	}
	return fmt.Sprintf("Outcome(%d)", uint8(o))
}

// Kind is how a Sender sends.
type Kind string

const (
	Push    Kind = "push"    // one way
	Send    Kind = "send"    // acknowledged
	Request Kind = "request" // answered
	Stream  Kind = "stream"  // acknowledged, in order
	Outbox  Kind = "outbox"  // on disk, in order; recorded as handled only once its effect is certain
)

// Sequence is the order in which a Sender's messages must be handled.
type Sequence string

const (
	AnyOrder   Sequence = ""           // for concurrent calls
	Increasing Sequence = "increasing" // in send order (per path for a Stream), but gaps are allowed
	NoGaps     Sequence = "no gaps"    // Increasing, and on each path a prefix of the accepted messages
)
