package api

import (
	"context"
	"iter"
	"slices"
	"time"
)

// Outbox is the part of the API that manages an agent's outbox. If the agent has no data directory, the calls fail
// with CodeNoOutbox. A message's ID has the form "node2/17". Every error is a *Fault.
type Outbox interface {
	// OutboxList yields the messages without their bodies, sorted by receiver and number. node selects one receiver,
	// and dead selects the dead letters.
	OutboxList(ctx context.Context, node string, dead bool) iter.Seq2[OutboxEntry, error]

	// OutboxShow returns a message with its body.
	OutboxShow(ctx context.Context, id string) (OutboxEntry, error)

	// OutboxRemove deletes a message and returns it without the body.
	OutboxRemove(ctx context.Context, id string) (OutboxEntry, error)

	// OutboxRetry requeues a dead letter and returns its new ID. For a waiting message, it triggers an immediate
	// attempt.
	OutboxRetry(ctx context.Context, id string) (string, error)
}

type OutboxCount struct {
	Node    string `json:"node"`    // a node or group
	Waiting uint64 `json:"waiting"` // includes Running
	Running uint64 `json:"running"`
	Delayed uint64 `json:"delayed"`
	Dead    uint64 `json:"dead"`
	Why     string `json:"why,omitempty"` // why the waiting messages are blocked
}

type OutboxInfo struct {
	Waiting   uint64 `json:"waiting"`   // messages
	Receivers uint64 `json:"receivers"` // nodes and groups with waiting messages
	Bytes     uint64 `json:"bytes"`     // in use
	Limit     uint64 `json:"limit_bytes"`
	SetAside  uint64 `json:"set_aside"` // dead letters

	Delayed     uint64 `json:"delayed,omitempty"`      // delayed jobs, which count toward Bytes but not Waiting
	Results     uint64 `json:"results,omitempty"`      // finished jobs that are retained
	ResultBytes uint64 `json:"result_bytes,omitempty"` // size of the retained jobs
}

type Stored struct {
	ID       string   `json:"id"`                // such as "node2/17"
	Receiver string   `json:"receiver"`          // alive, left, failed, unknown or starting (alive, but without a mailbox)
	Similar  []string `json:"similar,omitempty"` // for an unknown receiver: names that may have been meant
	Warning  string   `json:"warning,omitempty"` // why the message may have to wait a long time

	PlainWarning string `json:"-"` // Warning without its suggestion, if it has one
}

// MissesGroup reports whether node is unknown but the group "@"+node exists, which suggests a forgotten "@".
func (s Stored) MissesGroup(node string) bool { return slices.Contains(s.Similar, "@"+node) }

// Values of Stored.Receiver, in addition to the statuses of a Member.
const (
	ReceiverUnknown  = "unknown"
	ReceiverStarting = "starting"
)

type OutboxEntry struct {
	ID           string     `json:"id"`
	Node         string     `json:"node"`             // the receiver: a node or a group
	Member       string     `json:"member,omitempty"` // the group member that currently has the message
	State        string     `json:"state"`            // waiting, delayed, or for a dead letter: expired, failed, damaged or unknown
	Topic        string     `json:"topic"`
	Key          string     `json:"key,omitempty"`           // idempotency key
	Size         int        `json:"size"`                    // body size in bytes
	Put          time.Time  `json:"put"`                     // when it was stored
	TTL          int64      `json:"ttl_ms,omitempty"`        // milliseconds; 0: no limit
	Expires      *time.Time `json:"expires,omitempty"`       // set while the message is waiting
	SetAside     *time.Time `json:"set_aside,omitempty"`     // when the message became a dead letter
	Attempts     int        `json:"attempts"`                // number of handler failures
	MaybeHandled bool       `json:"maybe_handled"`           // the receiver may have seen the message
	Why          string     `json:"why,omitempty"`           // the reason for State
	RunningSince *time.Time `json:"running_since,omitempty"` // set while the handler runs; State is then waiting
	Behind       string     `json:"behind,omitempty"`        // ID of the message that blocks this one
	Cancelled    bool       `json:"cancelled,omitempty"`     // OutboxRemove only: the running handler was canceled
	Content      []byte     `json:"content,omitempty"`       // the body; OutboxShow only

	At          time.Time `json:"at,omitzero"`            // when a delayed job becomes due
	MaxAttempts int       `json:"max_attempts,omitempty"` // set if the job overrides the default
	WantsResult bool      `json:"wants_result,omitempty"`
	Origin      string    `json:"origin,omitempty"` // the node that stored the job in a shared outbox

	PlainWhy string `json:"-"` // Why without the receiver's suggestion, if it has one
}
