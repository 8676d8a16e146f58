// Package topicdir matches publishers with subscribers in a cluster with leaves, so that neither has to contact every
// node. Package pubsub uses it through wiring.TopicDirectory.
//
// Every node declares its topics and patterns on the control connections that it has dialed (directory.go). A home
// forwards the declarations of its leaves and observers to the members, so every member stores them all (store.go). A
// member searches its own copy (find.go), and a home also searches for its leaves and observers (home.go).
//
// A Directory changes together with the node's table of instances, and shares that table's lock. The caller holds the
// lock during every method whose name ends in Locked, including those of the interfaces below.
package topicdir

import (
	"context"
	"sync"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/internal/wiring"
)

type Config struct {
	Self    wiring.TopicInstance
	Context context.Context // cancelled when the node stops
	Mu      *sync.RWMutex   // guards Table and the Directory
	Table   *roster.Table   // must contain the node's own record before the Directory is first used
	Host    Host
}

// Host provides the node's state that is not in its table.
type Host interface {
	MayBeHome(*roster.Record) bool

	// MayOffer reports whether an instance offers a service. It may return a false positive until the instance's
	// services have been fetched.
	MayOffer(r *roster.Record, service string) bool

	// VouchesForLocked reports whether the leaf with the given key has chosen this node as a home.
	VouchesForLocked(key string) bool

	// WatchesAnyLocked reports whether this member or observer knows of a live home.
	WatchesAnyLocked() bool

	// WatchedHomeLocked returns this member's or observer's control connection to a home, or nil.
	WatchedHomeLocked(key string) Home

	// IsIsolatedFormerLeafLocked reports whether this node was a leaf before it restarted, and has reached no member since.
	IsIsolatedFormerLeafLocked() bool

	ViewChangedLocked()
}

// Home is a control connection that this node has dialed. Its values are used as map keys.
type Home interface {
	Name() string
	RoundTrip() time.Duration

	// Send queues a frame without blocking. If the queue is full, it closes the connection.
	Send(kind byte, body []byte)

	// Check starts testing whether the home is still responsive.
	Check()

	// VouchesForLocked reports whether the home serves the leaf with the given key.
	VouchesForLocked(key string) bool
}

// Client is a control connection that this node has accepted as a home. Its values are compared with ==.
type Client interface {
	Record() *roster.Record // the record at the time of connecting

	// Wake requests a call of [Directory.AppendForClient] when the connection can be written.
	Wake()

	// IsCaughtUpLocked reports whether the client has been sent all changes of the member list.
	IsCaughtUpLocked() bool
}
