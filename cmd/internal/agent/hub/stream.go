package hub

import (
	"context"
	"slices"

	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/friend"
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
	seq   uint64
	bytes int
}

// releaseLocked records the answer to seq, and reports whether that was a mark.
func (s *stream) releaseLocked(seq uint64) bool {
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

// streamOptions returns the options that the subscription of a stream has beside the usual ones.
func (s *subscriber) streamOptions(topics *pubsub.Topics) []pubsub.SubscribeOption {
	options := []pubsub.SubscribeOption{pubsub.Borrow()}
	if s.opts.Sink.AnswersMarks() {
		options = append(options, friend.Of(topics).AwaitConsumer(s.awaitHandled))
	}
	return options
}

// handleStreamed is handle for a stream. It waits for the answer only if the publisher does.
func (s *subscriber) handleStreamed(ctx context.Context, m pubsub.Message) error {
	if m.Acked {
		return s.handle(ctx, m)
	}
	if s.opts.Limit > 0 {
		if !s.countToLimit() {
			return pubsub.ErrSkip
		}
		defer s.forget(0)
	}
	ev := api.ListenerEvent{Type: api.ListenerMessage, Message: &s.stream.message}
	s.stream.messages++
	s.stream.bytes += len(m.Body)
	if s.stream.messages >= markMessages || s.stream.bytes >= markBytes {
		ev.Seq = s.mark(ctx)
		if ev.Seq == 0 {
			return pubsub.ErrSkip
		}
		s.stream.messages, s.stream.bytes = 0, 0
	}
	s.fill(ev.Message, &m)
	if !s.emit(ctx, ev) {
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
			s.stream.marks = append(s.stream.marks, mark{seq, s.stream.bytes})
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

// awaitHandled waits until the client has handled the messages that were streamed so far, or has ended, or ctx ends.
// It sends a mark without a message.
func (s *subscriber) awaitHandled(ctx context.Context) {
	s.mu.Lock()
	s.seq++
	last, ended := mark{seq: s.seq}, s.sub.Done()
	s.stream.marks = append(s.stream.marks, last)
	s.mu.Unlock()
	if !s.emit(ctx, api.ListenerEvent{Type: api.ListenerMark, Seq: last.seq}) {
		s.answer(last.seq, api.Answer{}) // or it would keep its place in the window
		return
	}
	for {
		changed := s.changed.Next()
		s.mu.Lock()
		isAnswered := !slices.Contains(s.stream.marks, last)
		s.mu.Unlock()
		if isAnswered {
			return
		}
		select {
		case <-changed:
		case <-ended:
			return
		case <-ctx.Done():
			return
		}
	}
}

// AwaitStreams waits until the messages of all streams have left the agent. A subscription regards them as handled
// once they are queued for the client. When ctx ends it disconnects the remaining clients, and returns how many
// streams have lost how many messages.
func (h *Hub) AwaitStreams(ctx context.Context) (unfinished, messages int) {
	var stuck []api.Sink // all are found first, since several may end with one connection
	for _, value := range h.subscribers.Range {
		if s := value.(*subscriber); isStream(s.opts) && !s.opts.Sink.AwaitWritten(ctx) {
			stuck = append(stuck, s.opts.Sink)
		}
	}
	for _, sink := range stuck {
		unwritten := sink.Abandon()
		if unwritten > 0 {
			unfinished++
			messages += unwritten
		}
	}
	return unfinished, messages
}
