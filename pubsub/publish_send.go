package pubsub

import (
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/net/window"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/unicast"
)

// sender delivers the batches of one peer. It has several in flight, each of which names its predecessor.
// Peers without the extended batch format cannot reorder batches, so they get one at a time.
//
// A batch is sent again only after its pipeline has failed. The receiver recognizes a copy by its number.
type sender struct {
	*publisher
	peer *peer

	pipe     *unicast.Pipeline
	inFlight int       // the first batches of the queue that are in flight on pipe
	lastSent time.Time // on pipe
	resends  int       // the first batches that were sent before, on a pipeline that failed

	wasNearby bool // see isNearbyLocked
}

// startSendingLocked wakes the sender of p, if there is something to send.
func (x *publisher) startSendingLocked(p *peer) {
	if len(p.batches)+len(p.gaps) == 0 {
		return
	}
	if p.wakeUp == nil {
		// A peer gets its goroutine with its first message. Many never get one.
		p.wakeUp = make(chan struct{}, 1)
		x.tasks.Start((&sender{publisher: x, peer: p}).run)
	}
	p.wake()
}

func (q *sendQueue) wake() {
	select {
	case q.wakeUp <- struct{}{}:
	default:
	}
}

// run sends until the peer is removed.
func (s *sender) run() {
	p := s.peer
	retry := newBackoff()
	failures := 0
	for s.awaitWork() {
		answered, err := s.usePipeline()
		if answered {
			retry.Reset()
			failures = 0
		}
		if err == nil {
			// The peer is no longer listed as alive, which is no failure of the pipeline.
			continue
		}
		failures++
		if failures > 2 { // fewer are a broken connection, after which bytes move again
			s.mu.Lock()
			p.failingUntil = time.Now().Add(2*retry.Max + 3*s.roundTripToLocked(p))
			s.mu.Unlock()
		}
		if retry.Sleep(p.ctx) && failures%attemptsPerWarning == 0 {
			s.log.Warn("cannot deliver published messages; retrying", "peer", p.name, "err", err)
		}
	}
}

// awaitWork returns when the peer is alive and has a batch. It returns false if the peer is removed.
func (s *sender) awaitWork() bool {
	p := s.peer
	for p.ctx.Err() == nil {
		s.mu.Lock()
		if p.presence == alive && len(p.batches) == 0 {
			// Gaps usually leave with the next message, but none may follow.
			s.queueGapsLocked(p)
		}
		hasWork := p.presence == alive && len(p.batches) > 0
		s.mu.Unlock()
		if hasWork {
			return true
		}
		select {
		case <-p.wakeUp:
		case <-p.ctx.Done():
		}
	}
	return false
}

// usePipeline sends over one pipeline until that fails, or the peer is not alive.
// It reports whether any batch was answered.
func (s *sender) usePipeline() (answered bool, err error) {
	p := s.peer
	s.pipe, err = s.mail.Pipeline(p.ctx, p.name, protocol.TopicPubsub)
	if err != nil {
		return false, err
	}
	defer s.pipe.Close()
	s.mu.Lock()
	s.inFlight, s.resends = 0, p.sent
	s.mu.Unlock()

	for {
		// Answers come first: the pipeline measures the link by when they are taken.
		answers, err := s.receive()
		answered = answered || answers > 0

		// Publish holds the lock nearly all the time during a flood, so each turn of it costs a wake-up.
		s.mu.Lock()
		s.removeAnsweredLocked(answers)
		if err != nil {
			s.mu.Unlock()
			return answered, err
		}
		b, delay, isAlive := s.nextLocked()
		s.mu.Unlock()

		switch {
		case !isAlive:
			return answered, nil
		case b.body == nil:
			// The queue is empty, the window is full, or the last batch waits for more messages.
			s.idle(delay)
		default:
			if err := s.send(b); err != nil {
				return answered, err
			}
		}
	}
}

// idle waits for an answer or for news of the queue, and no longer than pause unless that is 0.
func (s *sender) idle(pause time.Duration) {
	var over <-chan time.Time
	if pause > 0 {
		timer := time.NewTimer(pause)
		defer timer.Stop()
		over = timer.C
	}
	select {
	case <-s.pipe.Ready():
	case <-over:
	case <-s.peer.wakeUp:
	case <-s.peer.ctx.Done():
	}
}

// outgoing is what sending a batch needs without the lock.
type outgoing struct {
	body    []byte
	hasAcks bool
	alone   bool // no other follows before its answer
}

// nextLocked returns the batch to send now. Without one, pause is when one may be due without further news. s.mu is held.
func (s *sender) nextLocked() (_ outgoing, delay time.Duration, isAlive bool) {
	p := s.peer
	if p.presence != alive || p.ctx.Err() != nil {
		return outgoing{}, 0, false
	}
	oneAtATime := !p.extended || s.isNearbyLocked()
	p.batchSize = s.pipe.BatchSize()
	if oneAtATime {
		p.batchSize = window.MaxBatch
	}
	hasRoom := s.inFlight == 0 || !oneAtATime && s.pipe.HasRoom()
	if hasRoom && s.inFlight == len(p.batches) {
		// All batches are in flight, so no later message is there to take the gaps along.
		s.queueGapsLocked(p)
	}
	if !hasRoom || s.inFlight == len(p.batches) {
		return outgoing{}, 0, true
	}
	if delay := s.fillDelayLocked(); delay > 0 {
		return outgoing{}, delay, true
	}
	b := s.launchLocked()
	b.alone = oneAtATime
	return b, 0, true
}

// isNearbyLocked reports whether the peer is so close that one batch at a time is best. On one machine, more in
// flight took 40 % more processor time, all of it in the kernel.
func (s *sender) isNearbyLocked() bool {
	roundTrip := s.roundTripToLocked(s.peer)
	if roundTrip > 0 && roundTrip < 250*time.Microsecond {
		s.wasNearby = true
	}
	// Under load a round trip also has the time for which the processes wait for a processor.
	return s.wasNearby && roundTrip < 10*time.Millisecond
}

// fillDelayLocked returns how long the next batch may still wait for more messages. A batch that is not full leaves
// at once on an idle pipeline, and otherwise a few times in a round trip.
func (s *sender) fillDelayLocked() time.Duration {
	p := s.peer
	isLast := s.inFlight == len(p.batches)-1 && s.inFlight == p.sent
	if s.inFlight == 0 || !isLast || len(p.batches[s.inFlight].buf) >= s.batchLimitLocked(p) {
		return 0
	}
	return max(s.roundTripToLocked(p)/16, time.Millisecond) - time.Since(s.lastSent)
}

// launchLocked counts the next batch as in flight, and returns it.
func (s *sender) launchLocked() outgoing {
	p := s.peer
	b := p.batches[s.inFlight]
	if s.inFlight < s.resends {
		p.move(b, len(b.buf)) // the connection of the failed pipeline may still read the old memory
	} else {
		p.merge(s.batchLimitLocked(p))
		p.sent++
		p.unsentBytes -= len(b.buf)
		s.progress.Notify()
	}
	var previous uint64
	// The first batch in flight needs no predecessor, since all earlier ones are answered.
	if s.inFlight > 0 {
		previous = p.batches[s.inFlight-1].number
	}
	s.batchCallLocked(p, b, previous).Append(b.buf[:0])
	s.inFlight++
	s.lastSent = time.Now()
	return outgoing{body: b.buf, hasAcks: b.hasAcks}
}

func (s *sender) send(b outgoing) error {
	// SendAlone may wait for the answer, which would delay the call for the results.
	if b.alone && !b.hasAcks {
		return s.pipe.SendAlone(s.peer.ctx, b.body)
	}
	if err := s.pipe.Send(s.peer.ctx, b.body); err != nil {
		return err
	}
	if b.hasAcks {
		// The call for the results follows the batch instead of its answer, which saves a round trip.
		s.mu.Lock()
		defer s.mu.Unlock()
		s.startCollectingLocked(s.peer)
	}
	return nil
}

// receive takes the answers that have arrived, up to the first failure, and returns their number.
func (s *sender) receive() (answers int, err error) {
	for {
		select {
		case <-s.pipe.Ready():
		default:
			return answers, nil
		}
		forbidden, err := s.pipe.Receive()
		if err != nil {
			return answers, err
		}
		answers++
		if len(forbidden) > 0 {
			topic := string(forbidden[:min(len(forbidden), codec.MaxTopic)])
			s.log.Warn("a subscriber's policy rejects messages that this node publishes", "peer", s.peer.name, "topic", topic)
		}
	}
}

// removeAnsweredLocked removes the n oldest batches from the queue. s.mu is held.
func (s *sender) removeAnsweredLocked(n int) {
	p := s.peer
	if n == 0 || p.presence == left { // the queue of such a peer is gone
		return
	}
	for _, b := range p.batches[:n] {
		p.memory.Release(cap(b.buf))
		s.stats.Sent += uint64(b.messages)
		b.finish(nil)
		b.release()
	}
	clear(p.batches[:n])
	p.batches = p.batches[n:]
	p.sent -= n
	s.inFlight -= n
	s.resends = max(s.resends-n, 0)

	p.lastProgress = time.Now()
	p.failingUntil = time.Time{}
	s.progress.Notify()
}
