package runner

import (
	"cmp"
	"slices"
	"strings"
	"time"
)

// Spec describes which messages a Runner receives and how it handles them.
type Spec struct {
	Scope
	Command
}

type Scope struct {
	Topics     []string // patterns; none means all
	Groups     []string // group names such as "@workers"
	Subscribes bool     // subscribe to Topics; with a group, there is exactly one topic
	Watch      bool     // receive copies, which do not count as handled
	Limit      int      // total number of messages; 0 means no limit
}

func (s Scope) Equal(other Scope) bool {
	return s.Subscribes == other.Subscribes && slices.Equal(s.Topics, other.Topics) && slices.Equal(s.Groups, other.Groups)
}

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

func (s Scope) InGroups() string {
	switch {
	case len(s.Groups) == 0:
		return ""
	case s.Subscribes: // omit the "@", because messages cannot be addressed to a subscription group
		return " in the subscription group " + strings.TrimPrefix(s.Groups[0], "@")
	}
	return " in " + strings.Join(s.Groups, ", ")
}

type Command struct {
	Line          string        // a shell command; if empty, messages are only printed
	Worker        bool          // one process handles many messages, as JSON lines
	Parallel      int           // number of messages handled concurrently
	Timeout       time.Duration // limit for one message, from when the command receives it; 0 means none
	AnswerTimeout time.Duration // how long a worker may take to answer after the sender has given up
}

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
