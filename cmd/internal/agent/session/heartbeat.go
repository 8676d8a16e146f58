package session

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/control/frame"
)

// A client that is silent for one beat gets a ping, and is frozen after frozenTicks. Silence is counted in beats and
// not by the clock, so the time in which the agent itself was suspended counts as one beat at most.
const (
	heartbeatInterval = 3 * time.Second
	frozenTicks       = 3
	pingTicks         = 5 // between further pings, which keep a proxy from closing the connection, and show it a vanished host
)

// readerState says what the goroutine that reads the client's frames waits for.
type readerState = int32

const (
	awaitsFrames readerState = iota
	awaitsOutput             // the client has too much to read
	awaitsMemory             // in the lanes or for a large frame, which is not the client's doing
)

// heartbeat detects a frozen client, so that the hub stops routing messages to it. It applies to clients that have
// agreed to answer pings, and any byte counts as an answer. A frozen client always has an unread ping, so its
// recovery is noticed immediately.
type heartbeat struct {
	wanted chan struct{} // has an element once the client is to be watched; buffered

	reader   atomic.Int32 // a readerState
	sawInput atomic.Bool  // since the latest beat
	isFrozen atomic.Bool

	setFrozenMu sync.Mutex // keeps the calls of SetFrozen in order
}

// wantHeartbeat has the client watched from now on, if it answers pings. A local client needs that only when it receives.
func (s *session) wantHeartbeat() {
	if !s.answersPings {
		return
	}
	s.conn.AllowSilence()
	notify(s.heartbeat.wanted)
}

// watchHeartbeat runs until the session ends.
func (s *session) watchHeartbeat() {
	select {
	case <-s.heartbeat.wanted:
	case <-s.ctx.Done():
		return
	}
	var silentTicks int
	var written, pingedAt uint64 // bytes of output
	for ticks := 1; await.Sleep(s.ctx, heartbeatInterval); ticks++ {
		writtenBefore := written
		written = s.out.writtenBytes()
		sawInput, reader := s.heartbeat.sawInput.Swap(false), s.heartbeat.reader.Load()
		if reader == awaitsMemory && !s.IsLocal && ticks%pingTicks == 0 && written > pingedAt { // or it takes the agent for dead
			pingedAt = written
			s.send(frame.FromAgent{Type: frame.TypePing})
		}
		// While the session does not read, the client's answer may wait in the connection.
		if sawInput || reader == awaitsMemory || reader == awaitsOutput && written > writtenBefore {
			silentTicks = 0
			s.thaw()
			continue
		}
		silentTicks++
		isPingDue := !s.IsLocal && silentTicks%pingTicks == 0 && written > pingedAt // none pile up in the output
		if silentTicks == 1 || isPingDue {
			pingedAt = written
			s.send(frame.FromAgent{Type: frame.TypePing})
		}
		if silentTicks >= frozenTicks && s.FastPath != nil { // at each beat, since a subscription may have been attached meanwhile
			s.setFrozen(true)
		}
	}
}

// noteInput records that bytes have come from the client.
func (s *session) noteInput() {
	s.heartbeat.sawInput.Store(true)
	s.thaw()
}

func (s *session) thaw() {
	if s.heartbeat.isFrozen.Load() {
		s.setFrozen(false)
	}
}

func (s *session) setFrozen(frozen bool) {
	s.heartbeat.setFrozenMu.Lock()
	defer s.heartbeat.setFrozenMu.Unlock()
	s.heartbeat.isFrozen.Store(frozen)
	for _, id := range s.attachments.listenerIDs() {
		s.FastPath.SetFrozen(id, frozen)
	}
}
