package client

import (
	"context"
	"iter"
	"time"

	"github.com/parley-mesh/parley/internal/control/agentconn"
	"github.com/parley-mesh/parley/internal/control/api"
)

// Status is the state of a [Member], as the local agent sees it.
type Status string

// The states of a member.
const (
	StatusAlive  Status = "alive"
	StatusLeft   Status = "left"   // the node has shut down gracefully
	StatusFailed Status = "failed" // the node has crashed or is unreachable
)

// Member is a node of the cluster.
type Member struct {
	Name   string
	Addr   string // its gossip address, as HOST:PORT
	Status Status
	Since  time.Time // when the agent saw the node enter Status
	Tags   map[string]string
	Self   bool // whether the node is the local agent
	Leaf   bool // whether the node is a leaf, which cannot be dialed at Addr and is reached through other nodes
}

// Members returns the nodes that the agent knows, sorted by name. The list includes the agent itself, and nodes that
// have recently left or failed.
func (c *Client) Members(ctx context.Context) ([]Member, error) {
	var members []Member
	err := c.call(ctx, "", func(ctx context.Context, session *agentconn.SharedSession) error {
		list, err := session.Members(ctx)
		if err != nil {
			return err
		}
		for _, m := range list {
			members = append(members, publicMember(m))
		}
		return nil
	})
	return members, err
}

func publicMember(m api.Member) Member {
	return Member{Name: m.Name, Addr: m.Addr, Status: Status(m.Status), Since: m.Since, Tags: m.Tags, Self: m.Self, Leaf: m.Leaf}
}

// EventType is the kind of an [Event]. Ignore types that you do not know, because later versions may add some.
type EventType string

// The kinds of events.
const (
	EventJoined   EventType = "joined"   // a node has joined, or has come back
	EventUpdated  EventType = "updated"  // a node has changed, for example its tags
	EventLeft     EventType = "left"     // a node has shut down gracefully
	EventFailed   EventType = "failed"   // a node has crashed or is unreachable
	EventConflict EventType = "conflict" // two nodes claim the same name

	// EventResync reports that earlier changes may have been missed. If you keep a list of members, reload it with
	// [Client.Members]. This event has no Member.
	EventResync EventType = "resync"
)

// Event is a change of the cluster's membership.
type Event struct {
	Type   EventType
	Time   time.Time
	Member Member
}

// Events returns an iterator over the changes of the cluster's membership.
//
// The first event is an [EventResync]. Another follows whenever the agent has restarted or the loop has fallen too far
// behind. A loop that calls [Client.Members] on each EventResync therefore misses no change.
//
// The iterator waits until the agent is running and has reached its cluster. It finishes without an error when ctx is done.
// It yields an error, as its last item, if the client is closed or the agent rejects the call.
func (c *Client) Events(ctx context.Context) iter.Seq2[Event, error] {
	return func(yield func(Event, error) bool) {
		stream(ctx, c, c.log.With("stream", "events"), yield, c.events)
	}
}

func (c *Client) events(ctx context.Context, started func(), yield func(Event) bool) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	events, err := c.agent.OpenEvents(ctx)
	if err != nil {
		return err
	}
	if _, err := c.agent.AwaitReady(ctx, nil); err != nil { // the caller reloads the members on the first event, so they must be ready
		return err
	}
	started()
	if !yield(Event{Type: EventResync, Time: time.Now()}) {
		return nil
	}
	for e, err := range events {
		if err != nil {
			return err
		}
		event := Event{Type: EventResync, Time: e.Time} // only the agent's "lagged" event has no member
		if e.Member != nil {
			event.Type, event.Member = EventType(e.Type), publicMember(*e.Member)
		}
		if !yield(event) {
			break
		}
	}
	return nil
}
