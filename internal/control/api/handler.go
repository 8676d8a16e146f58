package api

import "time"

// Handler is the state of a [[handler]] of the agent's configuration, or of an attached listener
// or subscriber that answers messages.
type Handler struct {
	Subscribes bool     `json:"subscribes,omitempty"` // Topics are subscriptions
	Topics     []string `json:"topics"`
	Groups     []string `json:"groups,omitempty"`
	CommandState
	HandlerCounts
}

// CommandState reports whether a Handler's command can accept messages. For a listener that sends no reports, such as
// one on a websocket, Command is empty and all slots are ready.
type CommandState struct {
	Command    string        `json:"command"`
	Worker     bool          `json:"worker,omitempty"`     // the command is long-lived and speaks JSON lines
	Configured bool          `json:"configured,omitempty"` // the handler comes from the configuration file
	Timeout    time.Duration `json:"timeout,omitempty"`    // per message, in nanoseconds; 0 means no limit
	Parallel   int           `json:"parallel"`             // configured slots
	Ready      int           `json:"ready"`                // slots that are in service
	Starting   int           `json:"starting,omitempty"`   // workers that are running but have not read their input yet
	Outdated   int           `json:"outdated,omitempty"`   // ready slots that a reload has yet to replace
	CameUp     bool          `json:"came_up"`              // at least one slot has been in service
	Down       bool          `json:"down,omitempty"`       // the command cannot run or keeps exiting, so messages are rejected

	Failures       int       `json:"failures"`                    // how often the command could not run, or a worker failed
	FailuresInARow int       `json:"failures_in_a_row,omitempty"` // failures of one worker since it last answered or stayed up
	Error          string    `json:"error,omitempty"`             // error of the latest failure counted in Failures
	Retry          time.Time `json:"retry,omitzero"`              // when the next restart is due
	AtStart        bool      `json:"at_start,omitempty"`          // Error occurred before any message was read, so it contains no message data
}

type HandlerCounts struct {
	Running int    `json:"running"`
	Waiting int    `json:"waiting,omitempty"` // queued messages, which other listeners may also take
	Handled uint64 `json:"handled"`
	Failed  uint64 `json:"failed"` // excludes messages that were postponed with "not now"

	Full        bool      `json:"full,omitempty"`        // the queue is full, and a sender's pushes are blocked
	FrozenSince time.Time `json:"frozen_since,omitzero"` // the client is unresponsive, and gets no messages

	// These fields are reset when a message is handled successfully.
	FailedInARow int       `json:"failed_in_a_row,omitempty"` // excludes stored jobs that can never be handled
	NotNowInARow int       `json:"not_now_in_a_row,omitempty"`
	FailingSince time.Time `json:"failing_since,omitzero"` // time of the first failure or "not now" counted above
	FewJobs      bool      `json:"few_jobs,omitempty"`     // FailedInARow counts only attempts of one or two stored group jobs

	LastFailure   string    `json:"last_failure,omitempty"` // error of the latest message that failed or was postponed
	LastFailureAt time.Time `json:"last_failure_at,omitzero"`
}

type ReloadOptions struct {
	Workers bool `json:"workers,omitempty"` // also replace the workers of unchanged handlers
}

type Reload struct {
	Time  time.Time `json:"time"`
	Error string    `json:"error,omitempty"` // why the reload failed, completely or in part

	// Numbers of handlers.
	Added     int `json:"added"`
	Replaced  int `json:"replaced"`
	Removed   int `json:"removed"`
	Unchanged int `json:"unchanged"`

	Tokens *TokenChange `json:"tokens,omitempty"` // nil unless the gateway's token file was applied
	Maps   *MapChange   `json:"maps,omitempty"`   // nil unless a map was added or removed

	NeedRestart []string `json:"need_restart,omitempty"` // changed keys that apply only after a restart

	Identity *Identity `json:"identity,omitempty"` // the identity in effect afterwards; only in the response to a reload
}

// MapChange lists maps together with their options.
type MapChange struct {
	Added   []string `json:"added,omitempty"`
	Removed []string `json:"removed,omitempty"`
}

type TokenChange struct {
	Added     int `json:"added"`
	Removed   int `json:"removed"`
	Narrowed  int `json:"narrowed"` // tokens that lost a right, even if they gained others
	Widened   int `json:"widened"`
	Unchanged int `json:"unchanged"`

	Warning string `json:"warning,omitempty"` // a token looks guessable, or the file cannot be reread
}

type EventHandler struct {
	Command string `json:"command"`
	EventHandlerState
}

type EventHandlerState struct {
	Runs         int       `json:"runs"`                   // successful runs
	RunningSince time.Time `json:"running_since,omitzero"` // zero between runs
	Dropped      int       `json:"dropped,omitempty"`      // events that were replaced by a snapshot of the member list

	// A successful run resets these.
	FailedInARow int    `json:"failed_in_a_row,omitempty"`
	Error        string `json:"error,omitempty"` // error of the latest run

	// FailingSince is when the current series of failed runs started. It is zero until the series has lasted long
	// enough for "parley doctor" to report it.
	FailingSince time.Time `json:"failing_since,omitzero"`
}
