// Package home lets a member represent leaves, which other nodes cannot dial. Package homeconn explains leaves and homes.
//
// A [Server] has two kinds of clients: its leaves, and watchers, which are the other members and the observers. It admits
// them within its limits (admit.go, priority.go), and passes the records and messages of leaves to the cluster (frames.go).
// Each client gets a feed of membership changes (feed.go), for the leaves that it has selected (audience.go). A leaf also
// gets best-effort broadcasts (broadcasts.go), the names of its neighbors (sites.go), and requests to move to a member that
// has fewer leaves (balancer.go).
package home

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/control"
	"github.com/parley-mesh/parley/cluster/internal/dial"
	"github.com/parley-mesh/parley/cluster/internal/homeconn"
	"github.com/parley-mesh/parley/cluster/internal/part"
	"github.com/parley-mesh/parley/cluster/internal/presence"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/net/underlay"
)

// A client's heartbeat interval is clamped to this range. A longer interval would keep a dead leaf listed for too long.
const (
	minHeartbeatInterval = 100 * time.Millisecond
	maxHeartbeatInterval = 30 * time.Second
)

// Verifier checks what leaves send, and completes the records that the home passes on.
type Verifier interface {
	presence.Verifier
	CertificateOf(*roster.Record) []byte // nil if the record contains its certificate
	KeyID() string                       // of the primary gossip key
}

// Sender forwards a leaf's user message to a node that is not connected to this home.
type Sender interface {
	SendPacket(to *roster.Record, msg []byte) error
}

type Config struct {
	Conns     *homeconn.Set
	Presence  *presence.Tracker
	Publisher part.Publisher
	Verifier  Verifier
	Sender    Sender

	MaxLeaves  int
	MaxMembers int // limits the watchers
}

// Server is this node's role as a home.
type Server struct {
	part.Env
	Config

	// A feature that has its own frames uses these fields, before the node starts. The events are published with the
	// roster's lock held. A client that reconnects may be admitted before its earlier connection is dropped.
	Admitted, Dropped roster.Feed[*Client]
	Frames            homeconn.Frames[*Client]
	Writers           []func(b []byte, c *Client) []byte // each appends its pending frames; see control.Handler.More

	// Offer returns the user message that tells a leaf which broadcasts it may have missed, or nil.
	Offer func(leaf *roster.Record) []byte

	Refused, Malformed atomic.Uint64 // count refused clients, and messages that were too large to forward

	balancer *balancer

	// The roster's lock guards this block.
	leaves   map[string]*Client // by instance key
	watchers map[string]*Client
	byName   map[clientName]int // number of connections in leaves and watchers
	spares   map[string]*Client // the leaves that this node may displace; see priority.go
	lastLeft time.Time          // when a leaf last disconnected
	audience *audience
}

func New(env part.Env, c Config) *Server {
	s := &Server{
		Env:      env,
		Config:   c,
		Offer:    func(*roster.Record) []byte { return nil },
		leaves:   make(map[string]*Client),
		watchers: make(map[string]*Client),
		byName:   make(map[clientName]int),
		spares:   make(map[string]*Client),
	}
	env.Roster.Changes.Subscribe(func(c roster.Change) { s.notifyClientsLocked(c.Previous, c.Before, c.Record) })
	env.Roster.RoleChanges.Subscribe(func(*roster.Record) { s.DisconnectAllLocked() })
	s.balancer = newBalancer(s)
	s.audience = newAudience(s)
	serveSites(s)
	return s
}

// Client is a connected leaf or watcher.
type Client struct {
	homeconn.Guest
	Record *roster.Record // from the client's hello

	broadcasts broadcastQueue // has its own lock

	// The roster's lock guards the remaining fields.
	pending map[string]knownState // changed instances to send; nil before the client's FrameFollow
	held    map[string]knownState // withheld changes; see massFailureSize
	listed  []byte                // the FrameListed to send once nothing is pending

	selectors   map[wire.Selector]struct{} // nil before the first FrameWant or FrameFollow
	isSelective bool                       // the client has sent a Want
	unanswered  uint64                     // sequence number of the latest Want, or 0 once it is answered
}

// IsCaughtUpLocked reports whether the client has been sent all changes of the member list.
func (c *Client) IsCaughtUpLocked() bool { return c.pending != nil && len(c.pending) == 0 }

// Stream is the socket below a control connection.
type Stream interface {
	CheckOpenFiles() error // fails if the process is short of file descriptors
	Progress() underlay.Progress
}

// Hello is a request to become a client. The caller has checked that Record belongs to the peer of Conn.
type Hello struct {
	Conn      *control.Conn
	Stream    Stream
	Record    *roster.Record
	Heartbeat time.Duration
	Admitted  func() // called once the client has a slot
}

// Serve admits or refuses a client, and serves it until its connection closes. ctx is done when that happens.
func (s *Server) Serve(ctx context.Context, hello Hello) error {
	r := hello.Record
	c := &Client{Conn: hello.Conn, Heartbeat: min(max(hello.Heartbeat, minHeartbeatInterval), maxHeartbeatInterval), Latest: r, Record: r}
	if refusal := s.admitClient(c, hello.Stream.CheckOpenFiles()); refusal != nil {
		return s.refuseHello(c.Conn, r, refusal)
	}
	defer s.dropClient(c)
	hello.Admitted()
	c.SetHeartbeatInterval(c.Heartbeat)
	welcome := wire.Welcome{SeenAs: dial.AddrOf(c.RemoteAddr()), Time: time.Now(), KeyID: s.Verifier.KeyID(), Level: wire.Level}
	if err := c.Write(wire.FrameWelcome, welcome.Append(nil)); err != nil {
		return err
	}
	if r.Leaf {
		c.broadcasts.requestOffer()
	}

	var limits frameLimits
	var announced time.Duration // the window in the latest FrameRedialWindow
	err := c.Run(control.Handler{
		Frame: func(kind byte, body []byte) error {
			if delay := limits.delay(kind); delay > 0 {
				await.Sleep(ctx, delay)
			}
			return s.handleFrame(c, kind, body)
		},
		More: func(b []byte) []byte { // also called after each heartbeat
			// Tell the leaf when the gossip key changes, because a rotation skips leaves that the initiating node does
			// not know.
			if id := s.Verifier.KeyID(); r.Leaf && id != welcome.KeyID {
				welcome.KeyID = id
				b = control.AppendFrame(b, wire.FrameKey, []byte(id))
			}
			if window := s.balancer.redialWindow(); r.Leaf && isOutdatedWindow(announced, window) {
				announced = window
				b = control.AppendFrame(b, wire.FrameRedialWindow, wire.RedialWindow(window))
			}
			b = s.appendEntries(b, c)
			for _, write := range s.Writers {
				b = write(b, c)
			}
			return s.appendBroadcasts(b, c, hello.Stream)
		},
	})
	if err == errHangUp {
		return nil
	}
	return err
}
