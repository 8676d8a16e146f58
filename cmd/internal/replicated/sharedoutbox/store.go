package sharedoutbox

import (
	"context"
	"time"

	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/wiring"
)

// Store is an outbox as the agent's API presents it, on this node or on another. Every error is an *api.Fault.
type Store interface {
	// Put stores a message with the headers of ctx, and returns its ID once it is synced to disk.
	Put(ctx context.Context, m Message, body []byte, extra wiring.PutOptions) (id string, err error)

	// Job performs the action or wait that call specifies, and returns the job's resulting state.
	Job(ctx context.Context, call api.JobCall) (api.Job, error)

	// Show, Remove and Retry are the methods of api.Outbox.
	Show(ctx context.Context, id string) (api.OutboxEntry, error)
	Remove(ctx context.Context, id string) (api.OutboxEntry, error)
	Retry(ctx context.Context, id string) (newID string, err error)

	Counts(ctx context.Context) ([]api.OutboxCount, error)

	// List returns one page of messages, without their bodies.
	List(ctx context.Context, q ListQuery) (Page, error)
}

type Message struct {
	To       string        `json:"to"`
	Topic    string        `json:"topic"`
	Key      string        `json:"key,omitempty"`
	TTL      time.Duration `json:"ttl_ns,omitempty"`
	Once     bool          `json:"once,omitempty"`
	Result   bool          `json:"result,omitempty"`
	Attempts int           `json:"attempts,omitempty"`

	// At most one of these is set. A delay stays relative, so that the clocks of two nodes need not agree.
	At    time.Time     `json:"at,omitzero"`
	Delay time.Duration `json:"delay_ns,omitempty"`
}

// MessageOf converts options that have already been validated.
func MessageOf(to api.SendOptions) Message {
	m := Message{
		To: to.Node, Topic: to.Topic, Key: to.Key, TTL: to.TTL,
		Once: to.Once, Result: to.KeepResult, Attempts: to.Attempts, Delay: to.Delay,
	}
	if to.At != "" {
		m.At = to.Start()
	}
	return m
}

// Start returns the start time of a message that is stored now, or the zero time if it has none.
func (m Message) Start() time.Time {
	if m.Delay > 0 {
		return time.Now().Add(m.Delay)
	}
	return m.At
}

type ListQuery struct {
	Node   string `json:"node,omitempty"`  // only the messages for this node or group
	Dead   bool   `json:"dead,omitempty"`  // only dead letters
	Cursor Cursor `json:"cursor,omitzero"` // Page.Next of the previous page
}

// Cursor is a position in a listing. The zero value is its beginning.
type Cursor struct {
	Node string `json:"node"`
	Seq  uint64 `json:"seq"`
}

// Page is a part of a listing. It may be empty even if more pages follow.
type Page struct {
	Entries []api.OutboxEntry `json:"entries,omitempty"`
	Next    Cursor            `json:"next,omitzero"` // zero on the last page
}

// Transport carries the calls between agents.
type Transport interface {
	Reserve(topic string, fn func(ctx context.Context, from string, body []byte) ([]byte, error)) error
	RequestReserved(ctx context.Context, node, topic string, body []byte) ([]byte, error)
	RoundTrip(node string) time.Duration
	IsOutdated(node string) bool
}
