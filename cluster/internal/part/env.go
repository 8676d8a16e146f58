// Package part defines what a cluster.Node gives to each of its parts: the roster, a clock, a lifetime and logs. A part
// never sees the Node, so a test can run one with a few fakes.
package part

import (
	"context"
	"log/slog"

	"github.com/parley-mesh/parley/cluster/internal/pace"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/internal/limit/ratelog"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
)

// Env is what a part knows about the node that runs it.
type Env struct {
	Name, Key string // of this node's instance
	Instance  uint64
	Observer  bool

	Roster *roster.Roster
	Table  *roster.Table // the table of Roster
	Clock  *Clock

	Ctx context.Context // cancelled when the node starts to shut down

	// Go runs f in a goroutine that shutdown waits for. It returns false, without running f, if the node is stopping.
	Go func(f func()) bool

	// Deliver passes the node a user message that arrived on a control connection. No lock may be held.
	Deliver func(msg []byte)

	Limiter *pace.Limiter

	// None of the logs blocks, so they may be used under any lock.
	Log       *slog.Logger
	Quiet     *ratelog.Log // rate-limited per message, for lines that peers can trigger
	MemberLog *ratelog.Log // rate-limited per member
	RejoinLog *ratelog.Log // rate-limited per address or seed
}

func (e *Env) Stopping() bool { return e.Ctx.Err() != nil }

// Publisher changes this node's signed record.
type Publisher interface {
	// Update runs change under the roster's lock, unless the node is stopping, and then publishes the record. op describes
	// the operation in errors.
	Update(op string, change func() error) error

	// FitLocked changes the metadata, signs it and stores the record. On error, the change is not applied.
	FitLocked(change func(*wirefmt.Metadata)) error

	AnnounceRecord() // sends the record directly to all members
	GossipAgain()    // makes memberlist gossip the record again
}
