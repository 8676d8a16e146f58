package unicast

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/places"
	"github.com/parley-mesh/parley/unicast/internal/flow"
	"github.com/parley-mesh/parley/unicast/internal/recent"
)

const (
	// streamsOfPeer is the share of Config.MaxStreams that streams with one node have.
	streamsOfPeer = 8

	// streamSlots is the share of Config.InFlight for frames to one node. The rest is left to messages.
	streamSlots = 4

	// maxEnded is how many ended streams are remembered at least, to answer repeated frames.
	maxEnded = 4096

	minStreamWindow = 16 << 10 // bytes
)

// roomShare is the share of Config.StreamBytes that large messages have while they arrive;
// the rest is for windows.
const roomShare = 4

// streams are all Streams of a Messenger.
//
// Each direction of a stream is a flow.Out and a flow.In, which are state without I/O. Either
// side sends its frames as requests to streamTopic and retries each until it is answered. Offsets
// identify duplicates, so frames bypass seen. The answer carries the receiver's credit; credit that
// arises later travels in a frame without data.
type streams struct {
	m         *Messenger
	frames    atomic.Uint64 // number of the last frame
	handling  atomic.Int64  // handlers that run
	accepting sync.Mutex    // of copies of an open frame, one makes the Stream
	room      flow.Room

	messagesSent, bytesSent, messagesReceived, bytesReceived atomic.Uint64 // too frequent for counts

	mu      sync.Mutex
	counts  StreamStats
	live    map[streamKey]*Stream
	peers   map[string]*streamPeer
	owners  places.Places // the live streams by address: names can be invented, addresses cannot
	granted int           // bytes of windows
	ended   recent.Map[streamKey, *codec.StreamAck]
}

// trusted is the owner of the streams that this node or an authenticated peer has opened.
var trusted = netip.MustParsePrefix("::/0")

// streamPeer is what the streams with one node share.
type streamPeer struct {
	streams int
	slots   chan struct{}
}

func (x *streams) init(m *Messenger) {
	x.m = m
	x.live = make(map[streamKey]*Stream)
	x.peers = make(map[string]*streamPeer)
	x.owners = places.New(m.cfg.MaxStreams)
	x.room.Max = m.cfg.StreamBytes / roomShare
	x.frames.Store(uint64(time.Now().UnixNano())) // as for messages
}

// instanceOf returns the instance of node that accepts streams.
func (x *streams) instanceOf(node string) (uint64, error) {
	if node == x.m.name {
		return x.m.instance, nil
	}
	ep, err := x.m.dir.Lookup(node, ServiceRep)
	return ep.Instance, err
}

// frameTimeout is the time for the first attempt of a frame.
func (x *streams) frameTimeout() time.Duration { return min(streamTry, x.m.cfg.StreamTimeout/4) }

// add gives s a slot and its windows. During Shutdown it admits only streams that this node opens (own).
func (x *streams) add(s *Stream, own bool) error {
	cfg, key := &x.m.cfg, s.streamKey
	x.mu.Lock()
	defer x.mu.Unlock()
	peer := x.peers[key.node]
	if peer == nil {
		peer = &streamPeer{slots: make(chan struct{}, max(1, cfg.InFlight/streamSlots))}
	}
	room := cfg.StreamBytes - x.room.Max - x.granted
	// What is not set aside for those that may come, with the smallest window, is shared
	// out in parts that become smaller and smaller in the end.
	spare := room - 2*minStreamWindow*(cfg.MaxStreams-len(x.live))
	window := min(cfg.StreamWindow, max(spare/16, minStreamWindow))
	s.late = x.m.handlers.IsShut()
	switch most := max(1, cfg.MaxStreams/streamsOfPeer); {
	case s.late && !own:
		return ErrClosed
	case len(x.live) >= cfg.MaxStreams:
		return fmt.Errorf("%w: %d streams", ErrBusy, cfg.MaxStreams)
	case peer.streams >= most:
		return fmt.Errorf("%w: %d streams with %s", ErrBusy, most, key.node)
	case s.owner != trusted && !x.owners.Fits(s.owner, 1):
		return fmt.Errorf("%w: too many streams from one address", ErrBusy)
	case room < 2*window:
		return fmt.Errorf("%w: %d bytes of streams", ErrBusy, cfg.StreamBytes)
	}
	s.set, s.slots = x, cmp.Or(s.slots, peer.slots)
	s.turn, s.removed = make(chan struct{}, 1), make(chan struct{})
	s.out = flow.Out{Window: window, Frame: 1}
	// A frame has a quarter of the window at most, and must not be over MaxMessage.
	s.in = flow.In{Window: min(window, 4*cfg.MaxMessage), MaxMessage: cfg.MaxMessage, MaxEarly: flow.MaxFlying}
	s.in.TakeWindowUpdate() // the open frame or its acknowledgement carries it
	s.ctx, s.cancel = context.WithCancelCause(x.m.ctx)
	peer.streams++
	x.peers[key.node] = peer
	x.owners.Take(s.owner, 1)
	x.live[key] = s
	x.granted += 2 * window
	return nil
}

// remove frees the slot of s, whose lock the caller holds.
func (x *streams) remove(s *Stream) {
	x.mu.Lock()
	defer x.mu.Unlock()
	delete(x.live, s.streamKey)
	x.granted -= 2 * s.out.Window
	peer := x.peers[s.node]
	if peer.streams--; peer.streams == 0 {
		delete(x.peers, s.node)
	}
	x.owners.Give(s.owner, 1)
	x.ended.Put(s.streamKey, new(s.finalAck()), maxEnded)
	close(s.removed)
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
