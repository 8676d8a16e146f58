package history

import "fmt"

// What happened.
type What string

const (
	evSender   What = "sender"   // a Sender begins
	evBegin    What = "begin"    // a call begins; again, if its number is not new
	evReturn   What = "return"   // a call returns, or an accepted message is reported as unsent
	evHandle   What = "handle"   // a handler begins
	evDone     What = "done"     // a handler has returned
	evGarbage  What = "garbage"  // a handler was given what is no message
	evUp       What = "up"       // an instance of a node takes messages from now on
	evDown     What = "down"     // an instance is no more
	evKilled   What = "killed"   // a process is no more, with its instances and calls
	evSuspend  What = "suspend"  // a process stands still from now on
	evResume   What = "resume"   // it goes on
	evSees     What = "sees"     // a node has another view of who is alive
	evCut      What = "cut"      // nothing gets from one node to another from now on
	evHeal     What = "heal"     // it does again
	evQueue    What = "queue"    // the state of a queue
	evShutdown What = "shutdown" // a shutdown has returned
	evEnter    What = "enter"    // an instance is a member of a group from now on
	evExit     What = "exit"     // it is none any more
	evResult   What = "result"   // the result of a stored message was asked for
	evWrong    What = "wrong"    // the run itself found something wrong
)

// Event is one thing that happened: a line of a file. At and N order those of one
// process, and At those of several.
type Event struct {
	At      int64  `json:"t"` // nanoseconds since 1970, by a clock that never goes back within a process
	N       uint64 `json:"n"` // from 1, of this process
	Process string `json:"p,omitempty"`
	What    What   `json:"e"`

	// Of messages.
	Sender  uint64        `json:"s,omitempty"`
	Seq     uint64        `json:"q,omitempty"`
	Path    uint32        `json:"path,omitempty"`
	Size    int           `json:"size,omitempty"`
	Resent  bool          `json:"resent,omitempty"`  // begin: again with the bytes as they were
	Outcome Outcome       `json:"o,omitempty"`       // return
	Late    int64         `json:"late,omitempty"`    // return: nanoseconds since its context had ended; 0: it had not
	Replied bool          `json:"replied,omitempty"` // return: with a reply
	Config  *SenderConfig `json:"sender,omitempty"`  // sender

	// Of nodes.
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
	Text     string   `json:"text,omitempty"` // of an error; what is wrong with a reply; what the run found; a queue's name
}

// Outcome is what is known of a message from its call.
type Outcome uint8

const (
	Sending  Outcome = iota // the call has not returned
	Accepted                // it said: taken. Of an Outbox: it is on disk. Otherwise nothing more is promised
	OK                      // it said: the handler returned nil. Of a Stream it may follow Accepted: it was acknowledged
	Failed                  // it said: the handler failed
	Unknown                 // it said: perhaps
	Refused                 // it said: NOT DELIVERED, it is not handled and will not be
	Unsent                  // accepted, and later: reported as given up, it will not be handled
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
		return "accepted and then given up"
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
	Outbox  Kind = "outbox"  // on disk, in order; what counts as handled is its effect, told when that is certain
)

// Sequence is in which order the messages of a Sender are to be handled.
type Sequence string

const (
	AnyOrder   Sequence = ""           // calls that overlap
	Increasing Sequence = "increasing" // nothing after what was sent later, on the same path if it is a Stream; some may be missing
	NoGaps     Sequence = "no gaps"    // Increasing, and on each path the beginning of what was accepted there
)
