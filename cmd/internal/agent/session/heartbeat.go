package session

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/control/frame"
)

// A client that is silent for one heartbeatInterval gets a ping, and is considered frozen after frozenTicks. Silence
// is counted in ticks rather than by the clock, so a suspension of the agent itself counts as one tick at most.
const (
	heartbeatInterval = 3 * time.Second
	frozenTicks       = 3
	// pingTicks is the interval between further pings. They keep a proxy from closing the connection, and let the proxy
	// detect a vanished client host.
	pingTicks = 5
)

// readerState is what the goroutine that reads the client's frames is waiting for.
type readerState = int32

const (
	awaitsFrames readerState = iota
	awaitsOutput             // the client has too much unread output
	awaitsMemory             // waiting for queue space or for memory, which is not the client's fault
)

// heartbeat detects a frozen client, so that the hub stops routing messages to it. It applies to clients that have
// agreed to answer pings, and any byte counts as an answer. A frozen client always has an unread ping, so its
// recovery is noticed immediately.
type heartbeat struct {
	wanted chan struct{} // signalled to start monitoring; buffered

	reader   atomic.Int32 // a readerState
	sawInput atomic.Bool  // input has arrived since the last tick
	isFrozen atomic.Bool

	setFrozenMu sync.Mutex // keeps the calls of SetFrozen in order
}

// wantHeartbeat starts monitoring the client if it answers pings. A local client is monitored only once it receives
// messages.
func (s *session) wantHeartbeat() {
	if !s.answersPings {
		return
	}
	s.conn.AllowSilence()
	notify(s.heartbeat.wanted)
}

func (s *session) watchHeartbeat() {
	select {
	case <-s.heartbeat.wanted:
	case <-s.ctx.Done():
		return
	}
	var silentTicks int
	var written, pingedAt uint64 // output offsets in bytes
	for ticks := 1; await.Sleep(s.ctx, heartbeatInterval); ticks++ {
		writtenBefore := written
		written = s.out.writtenBytes()
		sawInput, reader := s.heartbeat.sawInput.Swap(false), s.heartbeat.reader.Load()
		// Ping a client whose frames are blocked on memory, or the client would consider the agent dead.
		if reader == awaitsMemory && !s.IsLocal && ticks%pingTicks == 0 && written > pingedAt {
			pingedAt = written
			s.send(frame.FromAgent{Type: frame.TypePing})
		}
		// Do not count silence while the session is not reading, because the client's answer may be waiting unread.
		if sawInput || reader == awaitsMemory || reader == awaitsOutput && written > writtenBefore {
			silentTicks = 0
			s.thaw()
			continue
		}
		silentTicks++
		isPingDue := !s.IsLocal && silentTicks%pingTicks == 0 && written > pingedAt // do not let pings pile up in the output
		if silentTicks == 1 || isPingDue {
			pingedAt = written
			s.send(frame.FromAgent{Type: frame.TypePing})
		}
		if silentTicks >= frozenTicks && s.FastPath != nil { // repeated on every tick, because a subscription may have attached since
			s.setFrozen(true)
		}
	}
}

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
