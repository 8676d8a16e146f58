package api

import (
	"context"
	"iter"
	"slices"
	"time"
)

// Outbox has the calls on an agent's outbox. Without a data directory they fail with
// CodeNoOutbox. A message's ID has the form "node2/17". Every error is a *Fault.
type Outbox interface {
	// OutboxList yields the messages without bodies, sorted by receiver and number.
	// node selects one receiver, and dead the messages that were set aside.
	OutboxList(ctx context.Context, node string, dead bool) iter.Seq2[OutboxEntry, error]

	// OutboxShow returns a message with its body.
	OutboxShow(ctx context.Context, id string) (OutboxEntry, error)

	// OutboxRemove deletes a message and returns it without the body.
	OutboxRemove(ctx context.Context, id string) (OutboxEntry, error)

	// OutboxRetry requeues a message that was set aside and returns its new ID.
	// A waiting message is tried at once.
	OutboxRetry(ctx context.Context, id string) (string, error)
}

// OutboxCount counts the messages for one receiver.
type OutboxCount struct {
	Node    string `json:"node"`    // or group
	Waiting uint64 `json:"waiting"` // includes Running
	Running uint64 `json:"running"`
	Delayed uint64 `json:"delayed"`
	Dead    uint64 `json:"dead"`
	Why     string `json:"why,omitempty"` // what holds up the waiting ones
}

// OutboxInfo summarizes an agent's outbox.
type OutboxInfo struct {
	Waiting   uint64 `json:"waiting"`     // messages
	Receivers uint64 `json:"receivers"`   // nodes with waiting messages
	Bytes     uint64 `json:"bytes"`       // in use
	Limit     uint64 `json:"limit_bytes"` // for Bytes
	SetAside  uint64 `json:"set_aside"`   // messages

	Delayed     uint64 `json:"delayed,omitempty"`      // jobs; Waiting does not count them, and Bytes does
	Results     uint64 `json:"results,omitempty"`      // ended jobs that are kept
	ResultBytes uint64 `json:"result_bytes,omitempty"` // of those
}

// Stored is the result of a Delivery of KindOutbox.
type Stored struct {
	ID       string   `json:"id"`                // such as "node2/17"
	Receiver string   `json:"receiver"`          // alive, left, failed, unknown, or starting: alive without a mailbox
	Similar  []string `json:"similar,omitempty"` // unknown: names that were perhaps meant
	Warning  string   `json:"warning,omitempty"` // why the message may wait for long

	PlainWarning string `json:"-"` // Warning without its suggestion, if it has one
}

// MissesGroup reports whether the message was stored for an unknown node that has the name of a group.
func (s Stored) MissesGroup(node string) bool { return slices.Contains(s.Similar, "@"+node) }

// States of a receiver that are not those of a Member.
const (
	ReceiverUnknown  = "unknown"
	ReceiverStarting = "starting"
)

// OutboxEntry is a message in an outbox.
type OutboxEntry struct {
	ID           string     `json:"id"`                      // such as "node2/17"
	Node         string     `json:"node"`                    // the receiver: a node or a group
	Member       string     `json:"member,omitempty"`        // of that group, while it has the message
	State        string     `json:"state"`                   // waiting, delayed, or why it was set aside: expired, failed, damaged, unknown
	Topic        string     `json:"topic"`                   // as sent
	Key          string     `json:"key,omitempty"`           // idempotency key
	Size         int        `json:"size"`                    // of the body, in bytes
	Put          time.Time  `json:"put"`                     // when it was stored
	TTL          int64      `json:"ttl_ms,omitempty"`        // milliseconds; 0: no limit
	Expires      *time.Time `json:"expires,omitempty"`       // while it waits
	SetAside     *time.Time `json:"set_aside,omitempty"`     // when delivery was given up
	Attempts     int        `json:"attempts"`                // failures of its handler
	MaybeHandled bool       `json:"maybe_handled"`           // its receiver may have seen it
	Why          string     `json:"why,omitempty"`           // the reason for State
	RunningSince *time.Time `json:"running_since,omitempty"` // while its handler runs; State is then waiting
	Behind       string     `json:"behind,omitempty"`        // the ID of the message that holds it up
	Cancelled    bool       `json:"cancelled,omitempty"`     // OutboxRemove only: its running handler was told to end
	Content      []byte     `json:"content,omitempty"`       // the body; OutboxShow only

	At          time.Time `json:"at,omitzero"`            // when a delayed job begins
	MaxAttempts int       `json:"max_attempts,omitempty"` // if the job has its own
	WantsResult bool      `json:"wants_result,omitempty"`
	Origin      string    `json:"origin,omitempty"` // the node that stored the job in a shared outbox

	PlainWhy string `json:"-"` // Why without the receiver's suggestion, if it has one
}
