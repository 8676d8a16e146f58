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

// CommandState says whether the command of a Handler can take messages. For a listener that
// does not report, as one at a websocket, it has no Command and all slots are ready.
type CommandState struct {
	Command    string        `json:"command"`
	Worker     bool          `json:"worker,omitempty"`     // the command is long-lived and speaks JSON lines
	Configured bool          `json:"configured,omitempty"` // it is a [[handler]]
	Timeout    time.Duration `json:"timeout,omitempty"`    // for one message, in nanoseconds; 0: none
	Parallel   int           `json:"parallel"`             // configured slots
	Ready      int           `json:"ready"`                // slots that are in service
	Starting   int           `json:"starting,omitempty"`   // workers that run and have not read their input yet
	Outdated   int           `json:"outdated,omitempty"`   // slots of Ready that a reload is still to replace
	CameUp     bool          `json:"came_up"`              // a slot has been in service
	Down       bool          `json:"down,omitempty"`       // the command cannot run or keeps ending, so messages are rejected

	Failures       int       `json:"failures"`                    // how often the command could not run, or a worker failed
	FailuresInARow int       `json:"failures_in_a_row,omitempty"` // of one worker, since it last answered or stayed up
	Error          string    `json:"error,omitempty"`             // the latest of these failures
	Retry          time.Time `json:"retry,omitzero"`              // when the start after it is due
	AtStart        bool      `json:"at_start,omitempty"`          // Error came before any message was read, so it quotes none
}

// HandlerCounts says what became of the messages of a Handler.
type HandlerCounts struct {
	Running int    `json:"running"`
	Waiting int    `json:"waiting,omitempty"` // in its queue; other listeners may take them too
	Handled uint64 `json:"handled"`
	Failed  uint64 `json:"failed"` // without those that were put off with "not now"

	Full        bool      `json:"full,omitempty"`        // a sender's pushes wait for room in its queue
	FrozenSince time.Time `json:"frozen_since,omitzero"` // its client has stopped working, and gets no messages

	// A handled message resets these.
	FailedInARow int       `json:"failed_in_a_row,omitempty"` // without stored jobs that can never be handled
	NotNowInARow int       `json:"not_now_in_a_row,omitempty"`
	FailingSince time.Time `json:"failing_since,omitzero"` // the first message of the two counts
	FewJobs      bool      `json:"few_jobs,omitempty"`     // FailedInARow are all attempts of one or two stored jobs of groups

	LastFailure   string    `json:"last_failure,omitempty"` // the error of the latest message that failed or was put off
	LastFailureAt time.Time `json:"last_failure_at,omitzero"`
}

// ReloadOptions are the options of a reload.
type ReloadOptions struct {
	Workers bool `json:"workers,omitempty"` // also replace the workers of unchanged handlers
}

// Reload is the result of an agent's reload.
type Reload struct {
	Time  time.Time `json:"time"`
	Error string    `json:"error,omitempty"` // why all or a part of it did not take effect

	// Numbers of handlers.
	Added     int `json:"added"`
	Replaced  int `json:"replaced"`
	Removed   int `json:"removed"`
	Unchanged int `json:"unchanged"`

	Tokens *TokenChange `json:"tokens,omitempty"` // nil unless the gateway's token file was applied
	Maps   *MapChange   `json:"maps,omitempty"`   // nil unless a map was added or removed

	NeedRestart []string `json:"need_restart,omitempty"` // changed keys that apply only after a restart

	Identity *Identity `json:"identity,omitempty"` // as it is in force afterwards; only in the answer to a reload
	Warnings []string  `json:"warnings,omitempty"` // about the configuration file; only in the answer to a reload
}

// MapChange names the maps that a reload has added and removed, with their options.
type MapChange struct {
	Added   []string `json:"added,omitempty"`
	Removed []string `json:"removed,omitempty"`
}

// TokenChange counts what a reload has done to the tokens of the gateway.
type TokenChange struct {
	Added     int `json:"added"`
	Removed   int `json:"removed"`
	Narrowed  int `json:"narrowed"` // they have lost a right, and may have gained others
	Widened   int `json:"widened"`
	Unchanged int `json:"unchanged"`

	Warning string `json:"warning,omitempty"` // a token looks guessable, or the file was not read and the counts are 0
}

// EventHandler describes an [[event-handler]] of the agent's configuration.
type EventHandler struct {
	Command string `json:"command"`
	EventHandlerState
}

// EventHandlerState reports the results of an event handler's runs.
type EventHandlerState struct {
	Runs         int       `json:"runs"`                   // that succeeded
	RunningSince time.Time `json:"running_since,omitzero"` // zero between runs
	Dropped      int       `json:"dropped,omitempty"`      // events that a snapshot of the member list replaced

	// A successful run resets these.
	FailedInARow int    `json:"failed_in_a_row,omitempty"`
	Error        string `json:"error,omitempty"` // of the latest run

	// FailingSince is when the first of the runs without a success started. It is zero until they have lasted long
	// enough to be a finding.
	FailingSince time.Time `json:"failing_since,omitzero"`
}
