package wiring

import (
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/net/underlay"
)

// CallOptions represents the TTL, Key and Idempotent options of package unicast. The zero value sets none.
type CallOptions struct {
	TTL        time.Duration
	Key        string
	Idempotent bool
}

// PutOptions are the options of an outbox Put that only the agent uses. The zero value has none.
type PutOptions struct {
	// PlainKey is the caller's original idempotency key, if the message's key was made by protocol.BindKey.
	PlainKey string

	// UniqueID requests a cluster-wide unique ID instead of a short one such as depot/1, which other nodes also issue.
	// All later messages for the same receiver then have unique IDs too.
	UniqueID bool

	// OnQueued, if not nil, is called once the message's position in the order is fixed. The caller may then start the
	// next Put, so that both share one write to disk. If Put fails, OnQueued might not be called.
	OnQueued func()

	// Origin is the node that stores a job in a shared outbox. In a secured cluster, it has the format of
	// identity.Peer.String, so that workers can apply their policy to it. Otherwise it is the node's name.
	Origin string

	// Request identifies a Put that Origin has forwarded.
	Request PutRequest
}

// PutRequest makes a forwarded Put safe to repeat: all copies of a request return the same job.
type PutRequest struct {
	Session uint64 `json:"session"` // random for each start of the sender
	Number  uint64 `json:"number"`  // counts from 1 within the session
	Floor   uint64 `json:"floor"`   // the sender will not repeat requests with lower numbers
}

// Options are the settings of a component that only Parley itself may change.
type Options struct {
	Network     underlay.Network // nil means the system's network
	Binding     underlay.Binding // of the node that the component runs on
	Interceptor *Interceptor     // nil unless parley.Config.Intercept is set
	Codec       codec.Codec      // see parley.Config.Codec; nil means JSON
	ByTopic     bool             // see parley.Config.OrderByTopic

	// NoPrefetch stops a node from fetching, in the background, the services that do not fit in its peers' metadata.
	// That saves a query for each pair of nodes. The agent sets it, because it reads services only in calls that can wait.
	NoPrefetch bool

	// MayDisableStore lets an outbox or inbox open although its file is unusable. Its calls then fail, and its Stats
	// report the cause. The agent sets this so that it still starts, because it may be the only way to reach its
	// machine.
	MayDisableStore bool

	// SharedOutbox opens an outbox for the group jobs of many nodes. Each Put then needs PutOptions.Origin.
	SharedOutbox bool

	// NoDelivery opens an outbox as if StopDelivery had been called.
	NoDelivery bool

	// Journal, if not nil, replaces the file of a shared outbox. The Outbox then ignores its directory.
	Journal Journal

	// ExplainFull makes an SP listener tell a rejected dialer which connection limit was reached. That extends SP, so
	// it is set only for endpoints between nodes.
	ExplainFull bool

	// Isolator is set for an inbox whose handler passes jobs to other processes. If nil, the node itself is the worker.
	Isolator Isolator

	// SharesProcess is only for bench/fleet, which runs thousands of nodes in one process. The node does not treat a
	// stall of the process as a suspend, and rarely polls its identity's files, which delays revocations.
	SharesProcess bool
}
