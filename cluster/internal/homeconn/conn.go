package homeconn

import (
	"errors"
	"net/netip"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/control"
	"github.com/parley-mesh/parley/cluster/internal/roster"
)

const (
	// DialTime is the timeout for dialing a home, in addition to the round trips.
	DialTime = 3 * time.Second

	// PowerSaveInterval is the heartbeat interval of a leaf that saves power. It is below the longest interval that a home
	// of any release accepts, and below the 30 s after which strict routers and proxies drop an idle connection. When the
	// leaf needs its homes or suspects a problem, it sends a heartbeat immediately; see [Set.CheckLocked].
	PowerSaveInterval = 24 * time.Second

	// MaxRedialWindow limits [Home.RedialWindow].
	MaxRedialWindow = 30 * time.Second
)

// ErrAlreadyHome aborts a dial, because the home would replace the leaf's working connection with the new one.
var ErrAlreadyHome = errors.New("the node at that address is already a home of this leaf")

// Home is a control connection that this node has dialed, as a leaf of the home or to watch the home's leaves.
type Home struct {
	*control.Conn
	Name   string
	Addr   netip.AddrPort
	Source Source
	Now    func() time.Time // returns the current time on the home's clock

	// Behind is set until the home has acknowledged the latest change to the leaves that this node asks for. Until then,
	// its reports may refer to records that this node has dropped.
	Behind atomic.Bool

	// The roster's lock guards this block.
	Alive        map[string]bool // keys of the instances that the home reports as alive; only package presence writes it
	Listed       bool            // the home's full member list has arrived
	RedialWindow time.Duration   // period over which the home's leaves spread their redials if they lose it
}

// Source is the source address of a connection, both locally and as the home sees it.
type Source struct{ Local, SeenAs netip.Addr }

// IsLike reports whether two sources may be the same. SeenAs is zero if the home could not determine it.
func (s Source) IsLike(other Source) bool {
	return s.Local == other.Local && (s.SeenAs == other.SeenAs || !s.SeenAs.IsValid() || !other.SeenAs.IsValid())
}

// Guest is a control connection that this node has accepted as a home. The roster's lock guards Latest and Vouched.
type Guest struct {
	*control.Conn
	Heartbeat time.Duration
	Latest    *roster.Record // the newest record that the peer has sent
	Vouched   bool           // the peer is a leaf that has sent a HomeList that includes this node
}

// Frames holds the frame handlers of the protocols on connections of type C. Each handler must ignore the frames of
// other protocols. It runs without a lock, and its error closes the connection.
type Frames[C any] []func(conn C, kind byte, body []byte) error

// Add must be called before the node starts.
func (f *Frames[C]) Add(handler func(conn C, kind byte, body []byte) error) { *f = append(*f, handler) }

func (f Frames[C]) Handle(conn C, kind byte, body []byte) error {
	for _, handle := range f {
		if err := handle(conn, kind, body); err != nil {
			return err
		}
	}
	return nil
}
