package hub

import (
	"context"
	"slices"

	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/pubsub"
)

// Streams use windowed flow control. After markMessages messages or markBytes bytes, a stream sends a mark: a message
// that the client must answer. The stream pauses while maxMarks marks or streamBytes bytes are unanswered, so a slow
// client applies backpressure to its subscription as a slow handler would.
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

// A mark covers its own message and all messages since the previous mark.
type mark struct {
	seq   uint64
	bytes int
}

func (s *stream) releaseLocked(seq uint64) bool {
	i := slices.IndexFunc(s.marks, func(m mark) bool { return m.seq == seq })
	if i < 0 {
		return false
	}
	s.markedBytes -= s.marks[i].bytes
	s.marks = slices.Delete(s.marks, i, i+1)
	return true
}

func isStream(opts api.ListenOptions) bool {
	return opts.Sink != nil && !opts.Answer && len(opts.Groups) == 0
}

func (s *subscriber) streamOptions(topics *pubsub.Topics) []pubsub.SubscribeOption {
	options := []pubsub.SubscribeOption{pubsub.Borrow()}
	if s.opts.Sink.AnswersMarks() {
		options = append(options, friend.Of(topics).AwaitConsumer(s.awaitHandled))
	}
	return options
}

// handleStreamed waits for the client's answer only if the publisher wants an acknowledgment.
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

func (s *subscriber) countToLimit() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.taken == s.opts.Limit {
		return false
	}
	s.taken++
	return true
}

// mark waits until the window allows another mark, and returns its sequence number. It returns 0 if ctx is done
// first.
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

// awaitHandled waits until the client has handled all messages streamed so far, the subscription closes, or ctx is
// done.
func (s *subscriber) awaitHandled(ctx context.Context) {
	s.mu.Lock()
	s.seq++
	last, ended := mark{seq: s.seq}, s.sub.Done()
	s.stream.marks = append(s.stream.marks, last)
	s.mu.Unlock()
	if !s.emit(ctx, api.ListenerEvent{Type: api.ListenerMark, Seq: last.seq}) {
		s.answer(last.seq, api.Answer{}) // release the unsent mark, or it would occupy the window forever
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

// AwaitStreams waits until the messages of all streams have been written to their clients. Draining the subscriptions
// does not ensure this, because they count a message as handled once it is queued. If ctx is done first, AwaitStreams
// disconnects the remaining clients, and returns the number of streams and messages affected.
func (h *Hub) AwaitStreams(ctx context.Context) (unfinished, messages int) {
	var stuck []api.Sink // collect first, because abandoning one connection may close several streams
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
