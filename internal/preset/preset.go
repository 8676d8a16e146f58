// Package preset holds the settings in which the agent differs from the library's defaults. The agent and the fault
// suites both use it, so the suites test what ships.
package preset

import (
	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/limit/timeout"
)

const (
	// MaxMessage is the largest body of a message, in bytes.
	MaxMessage = 1 << 20

	// OutboxBytes limits an agent's outbox, excluding dead letters.
	OutboxBytes = 256 << 20

	// MaxLeaves is the default of --max-leaves. It lets two of three servers handle 10,000 leaves while the third is
	// down.
	MaxLeaves = 16384
)

// Agent applies the settings of "parley agent" that no flag controls to cfg.
func Agent(cfg *parley.Config) {
	friend.Of(&cfg.Cluster).NoPrefetch = true
	cfg.Cluster.LeavesOnDemand = true
	cfg.Mail.MaxMessage = MaxMessage
	cfg.Broadcast.MaxMessage = MaxMessage
	cfg.Outbox.MaxMessage = MaxMessage
	cfg.Outbox.MaxBytes = OutboxBytes
	cfg.Inbox.Concurrent = true
	friend.Of(&cfg.Outbox).MayDisableStore = true
	friend.Of(&cfg.Inbox).MayDisableStore = true

	// The agent enforces its own timeout on each command, measured from the command's start.
	cfg.Mail.HandleTimeout = timeout.None
	cfg.Topics.GroupTimeout = timeout.None
	cfg.Inbox.HandleTimeout = timeout.None
	cfg.Inbox.GroupTimeout = timeout.None
}
