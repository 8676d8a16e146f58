package unicast

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/limit/lru"
	"github.com/parley-mesh/parley/internal/net/fairlimit"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
)

const (
	// One peer may use 1/peerShareDivisor of Config.MaxStreams. Its further streams fail as busy.
	peerShareDivisor = 8

	// maxEnded is the minimum number of ended streams that are remembered in order to answer duplicate frames.
	maxEnded = 4096
)

// streams is the table of all Streams of a Messenger.
//
// Each direction of a stream consists of a flow.Out on the sender and a flow.In on the receiver, which hold state but
// do no I/O. On each end, a sendLoop sends the frames as requests to protocol.TopicStream. Duplicates are detected by
// offset, so frames bypass Messenger.seen. The reply to a frame carries the receiver's credit, and credit that becomes
// available later is sent in a frame without data.
//
// A Stream's lock is acquired before mu.
type streams struct {
	m         *Messenger
	handling  atomic.Int64
	accepting sync.Mutex // ensures that duplicate open frames create only one Stream
	// messageMemory is the memory for messages that are too large for their window. Each message claims its full size
	// at once, so claims cannot deadlock.
	messageMemory *await.ByteSemaphore

	// These counters are atomic, because they change too often to be updated under mu.
	messagesSent, bytesSent, messagesReceived, bytesReceived atomic.Uint64
	framesSent, framesResent, framesReceived                 atomic.Uint64

	mu       sync.Mutex
	counts   StreamStats
	live     map[streamKey]*Stream
	peers    map[string]*streamPeer
	owners   fairlimit.Limiter // limits live streams per address, which unlike a name cannot be forged
	granted  int               // total size of all windows, in bytes
	grown    int               // the part of granted that exceeds the initial windows
	watching bool
	ended    lru.Map[streamKey, *wirefmt.StreamAck]
}

// trusted is the placeholder Stream.owner for streams that this node or an authenticated peer has opened.
var trusted = netip.MustParsePrefix("::/0")

type streamPeer struct {
	streams  int
	endpoint codec.Endpoint // the node's last known endpoint
	probing  bool
}

func (x *streams) init(m *Messenger) {
	x.m = m
	x.live = make(map[streamKey]*Stream)
	x.peers = make(map[string]*streamPeer)
	x.owners = fairlimit.New(m.cfg.MaxStreams)
	x.messageMemory = await.NewByteSemaphore(m.cfg.StreamBytes / messageMemoryDivisor)
}

func (x *streams) instanceOf(node string) (uint64, error) {
	if node == x.m.name {
		return x.m.instance, nil
	}
	ep, err := x.m.dir.Lookup(node, ServiceRep)
	return ep.Instance, err
}

func (x *streams) maxPerPeer() int { return max(1, x.m.cfg.MaxStreams/peerShareDivisor) }

// add registers s and allocates its windows. own means that this node is the opener. During Shutdown, only such streams
// are admitted.
func (x *streams) add(s *Stream, own bool) error {
	m, cfg := x.m, &x.m.cfg
	endpoint, _ := m.dir.Lookup(s.node, ServiceRep) // zero if the node is not listed
	x.mu.Lock()
	defer x.mu.Unlock()
	peer := cmp.Or(x.peers[s.node], new(streamPeer))
	window, fits := x.firstWindowLocked()
	s.late = m.handlers.IsClosed()
	switch {
	case s.late && !own:
		return ErrClosed
	case len(x.live) >= cfg.MaxStreams:
		return fmt.Errorf("%w: %d streams", ErrBusy, cfg.MaxStreams)
	case peer.streams >= x.maxPerPeer():
		return fmt.Errorf("%w: %d streams with %s", ErrBusy, x.maxPerPeer(), s.node)
	case s.owner != trusted && !x.owners.Fits(s.owner, 1):
		return fmt.Errorf("%w: too many streams from one address", ErrBusy)
	case !fits:
		return fmt.Errorf("%w: %d bytes of streams", ErrBusy, cfg.StreamBytes)
	}

	s.set, s.peer, s.dataAt = x, peer, time.Now()
	s.sendLock = make(chan struct{}, 1)
	s.wake = make(chan struct{}, 1)
	s.removed = make(chan struct{})
	s.ctx, s.cancel = context.WithCancelCause(m.ctx)
	s.setFirstWindows(window)

	peer.streams++
	peer.endpoint = cmp.Or(endpoint, peer.endpoint)
	x.peers[s.node] = peer
	x.owners.Take(s.owner, 1)
	x.live[s.streamKey] = s
	x.granted += 2 * window
	if !x.watching {
		x.watching = m.tasks.Start(x.watch)
	}
	return nil
}

// removeLocked removes s from the table and frees its memory. The caller holds s.mu.
func (x *streams) removeLocked(s *Stream) {
	x.leavePeer(s)
	x.mu.Lock()
	defer x.mu.Unlock()
	delete(x.live, s.streamKey)
	x.giveBackLocked(&s.windows, s.windows.extra.Held())
	x.granted -= 2 * s.windows.first
	x.owners.Release(s.owner, 1)
	x.ended.Put(s.streamKey, new(s.finalAckLocked()), maxEnded)
	close(s.removed)
}

func (x *streams) leavePeer(s *Stream) {
	x.mu.Lock()
	defer x.mu.Unlock()
	if s.peer == nil {
		// loseLocked has already done this.
		return
	}
	s.peer.streams--
	if s.peer.streams == 0 {
		delete(x.peers, s.node)
	}
	s.peer = nil
}

// find returns the live Stream for key or, if it has ended, its final acknowledgment. Both are nil if key is unknown.
func (x *streams) find(key streamKey) (*Stream, *wirefmt.StreamAck) {
	x.mu.Lock()
	defer x.mu.Unlock()
	last, _ := x.ended.Get(key, maxEnded)
	return x.live[key], last
}

func (x *streams) all() []*Stream {
	x.mu.Lock()
	defer x.mu.Unlock()
	return slices.Collect(maps.Values(x.live))
}

func (x *streams) allPeers() map[string]*streamPeer {
	x.mu.Lock()
	defer x.mu.Unlock()
	return maps.Clone(x.peers)
}

func (x *streams) hasPeer(node string) bool {
	x.mu.Lock()
	defer x.mu.Unlock()
	return x.peers[node] != nil
}

// StreamStats holds the counters and current state of a Messenger's streams.
type StreamStats struct {
	Open    int // outgoing and incoming, including streams that are still closing
	Waiting int // bytes received and not yet read
	Queued  int // bytes sent and not yet acknowledged

	Opened    uint64 // opened by this node
	NotOpened uint64 // calls of Stream that failed
	Accepted  uint64 // opened by peers
	Refused   uint64 // rejected: no handler, the policy, a limit, or shutting down

	// Closed streams, by result.
	Finished uint64 // both directions finished normally
	Lost     uint64 // ErrStreamLost
	TimedOut uint64 // ErrStreamTimeout
	Reset    uint64 // aborted by either side, or the handler failed
	Damaged  uint64 // ErrStreamDamaged

	MessagesSent     uint64 // each chunk from a Writer counts as one message
	BytesSent        uint64 // body bytes
	MessagesReceived uint64 // returned by Recv
	BytesReceived    uint64 // body bytes

	FramesSent     uint64 // including retries
	FramesResent   uint64 // retries
	FramesReceived uint64 // including the three below
	FramesAgain    uint64 // duplicates
	FramesUnknown  uint64 // for unknown streams
	FramesRefused  uint64 // malformed
}

func (n *StreamStats) endedBy(cause error) *uint64 {
	switch {
	case cause == errStreamOver:
		return &n.Finished
	case errors.Is(cause, ErrStreamLost):
		return &n.Lost
	case errors.Is(cause, ErrStreamTimeout):
		return &n.TimedOut
	case errors.Is(cause, ErrStreamDamaged):
		return &n.Damaged
	}
	return &n.Reset
}

func (x *streams) count(change func(*StreamStats)) {
	x.mu.Lock()
	defer x.mu.Unlock()
	change(&x.counts)
}

func (x *streams) stats() (s StreamStats) {
	x.count(func(n *StreamStats) { s = *n })
	s.MessagesSent, s.BytesSent = x.messagesSent.Load(), x.bytesSent.Load()
	s.MessagesReceived, s.BytesReceived = x.messagesReceived.Load(), x.bytesReceived.Load()
	s.FramesSent, s.FramesResent, s.FramesReceived = x.framesSent.Load(), x.framesResent.Load(), x.framesReceived.Load()
	for _, stream := range x.all() {
		stream.mu.Lock()
		s.Open++
		s.Waiting += stream.in.Waiting() + len(stream.in.Part)
		s.Queued += stream.out.Kept
		stream.mu.Unlock()
	}
	return s
}
