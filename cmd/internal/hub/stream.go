package hub

import (
	"context"
	"slices"

	"github.com/parley-mesh/parley/cmd/internal/api"
	"github.com/parley-mesh/parley/pubsub"
)

// A stream asks for an answer after so many messages or bytes. Such a message is a mark. It stops
// while maxMarks are unanswered, or their messages have streamBytes, so a slow client holds up its subscription as a slow handler would.
const (
	markMessages = 256
	markBytes    = 64 << 10
	maxMarks     = 32
	streamBytes  = maxMarks * markBytes
)

// stream is the state of a subscriber that does not wait for the answer to each message.
type stream struct {
	// Guarded by subscriber.mu.
	marks       []mark // unanswered
	markedBytes int

	// Only the subscription's handler uses these.
	messages, bytes int // since the latest mark
	message         api.Message
}

// mark stands for itself and the messages since the one before.
type mark struct {
	seq             uint64
	messages, bytes int
}

// release records the answer to seq, and reports whether that was a mark.
func (s *stream) release(seq uint64) bool {
	i := slices.IndexFunc(s.marks, func(m mark) bool { return m.seq == seq })
	if i < 0 {
		return false
	}
	s.markedBytes -= s.marks[i].bytes
	s.marks = slices.Delete(s.marks, i, i+1)
	return true
}

// isStream reports whether a subscriber with these options streams.
func isStream(opts api.ListenOptions) bool {
	return opts.Sink != nil && !opts.Answer && len(opts.Groups) == 0
}

// pass is handle for a stream. It waits for the answer only if the publisher does.
func (s *subscriber) pass(ctx context.Context, m pubsub.Message) error {
	if m.Acked {
		return s.handle(ctx, m)
	}
	if s.opts.Limit > 0 {
		if !s.countToLimit() {
			return pubsub.ErrSkip
		}
		defer s.forget(0)
	}
	rec := api.Record{Type: api.RecordMessage, Message: &s.stream.message}
	s.stream.messages++
	s.stream.bytes += len(m.Body)
	if s.stream.messages >= markMessages || s.stream.bytes >= markBytes {
		rec.Seq = s.mark(ctx)
		if rec.Seq == 0 {
			return pubsub.ErrSkip
		}
		s.stream.messages, s.stream.bytes = 0, 0
	}
	s.fill(rec.Message, &m)
	if !s.emit(ctx, rec) {
		return pubsub.ErrSkip
	}
	return nil
}

// countToLimit counts a message, unless it is beyond the limit.
func (s *subscriber) countToLimit() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.taken == s.opts.Limit {
		return false
	}
	s.taken++
	return true
}

// mark numbers a mark as soon as another is allowed. It returns 0 if ctx ends first.
func (s *subscriber) mark(ctx context.Context) (seq uint64) {
	for {
		changed := s.changed.Next()
		s.mu.Lock()
		if len(s.stream.marks) < maxMarks && s.stream.markedBytes < streamBytes {
			s.seq++
			seq = s.seq
			s.stream.marks = append(s.stream.marks, mark{seq, s.stream.messages, s.stream.bytes})
			s.stream.markedBytes += s.stream.bytes
		}
		s.mu.Unlock()
		if seq != 0 {
			return seq
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return 0
		}
	}
}

// AwaitStreams waits until the messages of all streams have left the agent. A subscription regards them as handled
// once they are queued for the client. It returns how many streams still have some when ctx ends,
// and how many messages their clients have not confirmed.
func (h *Hub) AwaitStreams(ctx context.Context) (unfinished, messages int) {
	for _, value := range h.subscribers.Range {
		if s := value.(*subscriber); isStream(s.opts) && !s.opts.Sink.AwaitWritten(ctx) {
			unfinished++
			messages += s.countUnconfirmed()
		}
	}
	return unfinished, messages
}

// countUnconfirmed returns an upper bound for the messages of a stream that its client has not read.
func (s *subscriber) countUnconfirmed() (messages int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, m := range s.stream.marks {
		messages += m.messages
	}
	select {
	case <-s.sub.Done():
		return messages + s.stream.messages
	default: // its handler still owns that count
		return messages + markMessages
	}
}
