package wiring

import "context"

// Extensions of a handler. The agent's hub implements all of them.
type (
	// Taker is a handler with its own queue for pushes. M is unicast.Message.
	Taker[M any] interface {
		// Take queues m, whose Body it owns, and calls done with the result. While the queue is full, it blocks until
		// ctx is done. The messages of one sender arrive in order.
		Take(ctx context.Context, m M, done HandoffDone)
	}

	// BroadcastTaker is a handler with its own queue for broadcasts. M is broadcast.Message.
	BroadcastTaker[M any] interface {
		// TakeBroadcast queues or rejects m without blocking, and calls done with the result.
		// ctx is the context that HandleBroadcast would get.
		TakeBroadcast(ctx context.Context, m M, done HandoffDone)
	}

	// GroupLoader reports the load of a group's listeners, for unicast.GroupStats. S is *unicast.Slots.
	GroupLoader[S any] interface {
		GroupLoad(group string) (slots, running int, queues []S)
	}

	// GroupTopicChecker is like unicast.TopicChecker, for messages to a group.
	GroupTopicChecker interface {
		CheckGroupTopic(group, topic string) error
	}
)

// StreamWrapper is a wrapper of a handler that also applies to the stream handlers behind it. H is
// unicast.StreamHandler. Package otelparley implements it.
type StreamWrapper[H any] interface{ WrapStream(next H) H }
