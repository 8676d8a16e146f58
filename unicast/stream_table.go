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
)

const (
	// peerShareDivisor is the share of Config.MaxStreams that streams with one node have.
	peerShareDivisor = 8

	// maxEnded is how many ended streams are remembered at least, to answer repeated frames.
	maxEnded = 4096
)

// streams are all Streams of a Messenger.
//
// Each direction of a stream is a flow.Out and a flow.In, which are state without I/O. At either
// end a pump sends the frames as requests to protocol.TopicStream. Offsets identify copies, so frames bypass seen.
// The answer carries the receiver's credit; credit that arises later travels in a frame without data.
//
// A Stream's lock comes before mu.
type streams struct {
	m             *Messenger
	handling      atomic.Int64         // handlers that run
	accepting     sync.Mutex           // lets only one copy of an open frame make the Stream
	messageMemory *await.ByteSemaphore // for messages larger than their window; each claims its whole size, so claims cannot deadlock

	// These change too often for counts and its lock.
	messagesSent, bytesSent, messagesReceived, bytesReceived atomic.Uint64
	framesSent, framesResent, framesReceived                 atomic.Uint64

	mu       sync.Mutex
	counts   StreamStats
	live     map[streamKey]*Stream
	peers    map[string]*streamPeer
	owners   fairlimit.Limiter // the live streams by address: names can be invented, addresses cannot
	granted  int               // bytes of all windows
	grown    int               // the part of those beyond the first windows
	watching bool              // watch runs
	ended    lru.Map[streamKey, *codec.StreamAck]
}

// trusted is the owner of the streams that this node or an authenticated peer has opened.
var trusted = netip.MustParsePrefix("::/0")

// streamPeer is what the streams with one node share.
type streamPeer struct {
	streams  int
	endpoint codec.Endpoint // where the Directory last listed the node
	probing  bool           // a probe runs
}

func (x *streams) init(m *Messenger) {
	x.m = m
	x.live = make(map[streamKey]*Stream)
	x.peers = make(map[string]*streamPeer)
	x.owners = fairlimit.New(m.cfg.MaxStreams)
	x.messageMemory = await.NewByteSemaphore(m.cfg.StreamBytes / messageMemoryDivisor)
}

// instanceOf returns the instance of node that accepts streams.
func (x *streams) instanceOf(node string) (uint64, error) {
	if node == x.m.name {
		return x.m.instance, nil
	}
	ep, err := x.m.dir.Lookup(node, ServiceRep)
	return ep.Instance, err
}

func (x *streams) maxPerPeer() int { return max(1, x.m.cfg.MaxStreams/peerShareDivisor) }

// add gives s a place and its windows. During Shutdown it admits only streams that this node opens (own).
func (x *streams) add(s *Stream, own bool) error {
	m, cfg := x.m, &x.m.cfg
	endpoint, _ := m.dir.Lookup(s.node, ServiceRep) // a node that is not listed has none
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

// removeLocked frees the place and the memory of s, whose lock the caller holds.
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

// leavePeer takes s out of the streams that count for its peer.
func (x *streams) leavePeer(s *Stream) {
	x.mu.Lock()
	defer x.mu.Unlock()
	if s.peer == nil {
		// The stream was lost, and gave up its place then.
		return
	}
	s.peer.streams--
	if s.peer.streams == 0 {
		delete(x.peers, s.node)
	}
	s.peer = nil
}

// find returns the Stream of key, or its final acknowledgement, or neither.
func (x *streams) find(key streamKey) (*Stream, *codec.StreamAck) {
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

// hasPeer reports whether a stream with node is open.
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
	Refused   uint64 // rejected: no handler, a limit, or shutting down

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

// endedBy returns the counter for a Stream that ends with cause.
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
