package wiring

import (
	"context"
	"time"

	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
)

// TopicsService is pubsub.Service.
const TopicsService = "parley-topics"

// Limits on what one node declares to a TopicDirectory. pattern.Summarize shrinks a larger set to fit.
const (
	MaxDeclaredPatterns = 256
	MaxDeclaredTopics   = 1024
	MaxDeclaredBytes    = 24 << 10 // total text of the patterns, and separately of the topics
)

// TopicDirectory matches publishers with subscribers in a cluster with leaves, so that neither has to contact every
// node. A *cluster.Node with an identity provides one to package pubsub. Its methods are safe for concurrent use, and
// only Find blocks.
//
// Every node must declare its patterns or topics before it calls Find. Then, if a publisher and a subscriber both get
// complete results, at least one of them finds the other.
type TopicDirectory interface {
	// DeclarePatterns replaces this node's patterns. patterns maps each pattern to the revision of its latest
	// subscription, and revision identifies the latest change overall. The directory takes ownership of the map.
	DeclarePatterns(revision uint64, patterns map[string]uint64)

	// DeclareTopics replaces the topics that this node publishes on. A trailing * makes a topic a prefix. For an
	// observer, lease is how long it will rely on a result of Find. The directory takes ownership of the slice.
	DeclareTopics(topics []string, lease time.Duration)

	// Find returns the publishers that match q. If the result is complete, all subscribers to this node's topics are
	// also available from TakeUpdates. Find gives up shortly after q.Timeout.
	Find(ctx context.Context, q TopicQuery) TopicResult

	// TakeUpdates returns the changes since its previous call. The channel is closed when new subscribers appear.
	TakeUpdates() (TopicUpdates, <-chan struct{})

	// View returns the directory's current state, as seen from this node. A change closes the channel of
	// Node.GroupsChanged.
	View() TopicView

	// Recipients is like Node.Recipients, but omits leaves.
	Recipients(service string) map[string]bool

	// Covers reports whether an instance is a leaf whose declaration is stored at this member.
	Covers(TopicInstance) bool
}

type TopicInstance = wirefmt.TopicInstance

// TopicQuery selects publishers. The zero value selects none.
type TopicQuery struct {
	Patterns   []string // selects the nodes whose topics may match; within the limits of a declaration
	Undeclared bool     // also selects the leaves that cannot declare their topics

	Timeout time.Duration // how long a home waits for the other homes
}

type TopicResult struct {
	Publishers []TopicInstance // excludes observers
	Lease      time.Duration   // the longest lease of a matching observer

	Missing  []string // the homes and members whose declarations may be missing; empty if the result is complete
	IsCutOff bool     // no home has answered
}

// UnknownHomes replaces the names in TopicResult.Missing if the node does not know which homes are missing.
const UnknownHomes = "the homes"

// TopicUpdates lists the changes that a publisher must act on.
type TopicUpdates struct {
	// Subscribers maps the nodes whose patterns may match this node's topics to the revision that the publisher needs.
	// The revision is 0 for a node that cannot declare its patterns.
	Subscribers map[TopicInstance]uint64

	Leaves  map[string]struct{} // names of the leaves whose records changed; nil if Members is set
	Members bool                // any node's record may have changed, so recheck all peers
}

// TopicView describes how far a node can rely on its TopicDirectory.
type TopicView struct {
	// Era increases when earlier results of Find become invalid, as after a join or after a leaf has lost all its
	// homes.
	Era uint64

	HasHomes bool // if false, every result of Find is complete and empty
	IsLeaf   bool
	IsCutOff bool // this leaf currently has no home, so it does not learn of new subscribers
	IsFlat   bool // no directory is available, so use the member list

	HasOpaqueMembers bool // a live member is too slow for the directory, or cannot use it
	HasOpaqueNodes   bool // a live member, leaf or observer cannot use the directory; a leaf learns this with each Find

	// Changes to these fields are not announced.
	RoundTrip    time.Duration // round-trip time to the farthest home
	IsLargeFleet bool          // some home has enough leaves to announce a redial window
}
