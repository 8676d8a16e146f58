package callhook

import (
	"time"
)

// Options stand for the options TTL, Key and Idempotent of package unicast. The zero value has none.
type Options struct {
	TTL        time.Duration
	Key        string
	Idempotent bool
}

// PutOptions are the options of an outbox Put that only the agent uses. The zero value has none.
type PutOptions struct {
	// PlainKey is the caller's own idempotency key, if the message has its bound form; see protocol.BindKey.
	PlainKey string

	// OnQueued, if not nil, is called once the message's position in the order is fixed. The caller may then start
	// the next Put, so that both share one write to disk. A Put that fails may not call it.
	OnQueued func()
}
