package inbox

import (
	"context"
	"time"

	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/monitor/failing"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/unicast"
)

// Node is what an Inbox uses of its cluster.Node.
type Node interface {
	Name() string
	Instance() uint64
	Identity() *identity.Identity
}

// Mailbox is what an Inbox uses of its unicast.Messenger, which documents the methods.
type Mailbox interface {
	Reserve(topic string, fn func(ctx context.Context, from string, body []byte) ([]byte, error)) error
	ReserveSlots(topic string, l unicast.Limiter, start wiring.JobStarter)
	Slots(group, topic string) *unicast.Slots
	Linger(wiring.Lingerer)
	MaxReserved() int
	RoundTrip(node string) time.Duration

	Allows(ctx context.Context, kind, topic string) bool
	AllowsSome(ctx context.Context, kind string) bool
	NoteForbidden(from, kind, topic string)
	Failing() *failing.Table
}
