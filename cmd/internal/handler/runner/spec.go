package runner

import (
	"cmp"
	"slices"
	"strings"
	"time"
)

// Spec says which messages a Runner gets and how it handles them.
type Spec struct {
	Scope
	Command
}

// Scope selects messages.
type Scope struct {
	Topics     []string // patterns; none means all
	Groups     []string // as "@workers"
	Subscribes bool     // Topics are subscribed to; with a group there is one
	Watch      bool     // the messages are copies, which do not count as handled
	Limit      int      // messages in all; 0: no limit
}

// Equal reports whether both scopes get the same messages.
func (s Scope) Equal(other Scope) bool {
	return s.Subscribes == other.Subscribes && slices.Equal(s.Topics, other.Topics) && slices.Equal(s.Groups, other.Groups)
}

// String describes the scope for people.
func (s Scope) String() string {
	if len(s.Topics) == 0 {
		return "all topics" + s.InGroups()
	}
	topics := make([]string, len(s.Topics))
	for i, topic := range s.Topics {
		topics[i] = cmp.Or(topic, "the empty topic")
	}
	return strings.Join(topics, ", ") + s.InGroups()
}

// InGroups names the groups at the end of a phrase. It is empty without groups.
func (s Scope) InGroups() string {
	switch {
	case len(s.Groups) == 0:
		return ""
	case s.Subscribes: // without "@", since no message can be sent to it
		return " in the subscription group " + strings.TrimPrefix(s.Groups[0], "@")
	}
	return " in " + strings.Join(s.Groups, ", ")
}

// Command handles messages.
type Command struct {
	Line          string        // for the shell; empty: messages are only printed
	Worker        bool          // a process handles many messages, as lines of JSON; otherwise one
	Parallel      int           // messages at a time
	Timeout       time.Duration // for one message, from the moment that the command gets it; 0: none
	AnswerTimeout time.Duration // for a worker's answer after the sender has given up
}

// Defaults and limits of a Command.
const (
	DefaultTimeout       = time.Hour
	DefaultAnswerTimeout = 8 * time.Second
	MaxParallel          = 256
)

// Exit codes with which a command tells an outbox what to do next, as in sysexits.h.
const (
	exitNever  = 65 // EX_DATAERR
	exitNotNow = 75 // EX_TEMPFAIL
)
