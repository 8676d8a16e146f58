package sp

import (
	"net"
	"slices"
	"sync/atomic"
)

// Message is a message received by Recv.
type Message struct {
	Body   []byte   // belongs to the caller
	Source Source   // the connection on which the message arrived; see Peer.SendTo
	Remote net.Addr // the peer's address
	Peer   string   // the peer's authenticated name, or ""
	Node   string   // the peer's node; see Inbound.Node
}

// Source identifies one connection. Sources are comparable, and a peer that reconnects has a new Source.
// Holding a Source does not prevent a closed connection's memory from being freed.
type Source struct{ from *origin }

// An origin is a Source's reference to its connection. The reference is cleared on close, so that the connection can be
// freed.
type origin struct {
	name  string
	link  atomic.Pointer[link] // nil once the link has closed
	cause atomic.Pointer[error]
}

func newOrigin(l *link) *origin {
	o := &origin{name: l.remote.String()}
	if l.pipe.peer.name != "" {
		o.name = l.pipe.peer.name + " at " + o.name
	}
	o.link.Store(l)
	return o
}

func (o *origin) end(l *link) {
	cause := l.pipe.closeCause()
	o.cause.Store(&cause)
	o.link.Store(nil)
}

// String returns the peer's address and, if known, its name, for logging.
func (s Source) String() string {
	if s.from == nil {
		return "nobody"
	}
	return s.from.name
}

// Inbound is a message received by a Replier or Puller. Its memory is reused after the handler returns.
type Inbound struct {
	inboundFriend

	Body    []byte   // valid until the handler returns; the handler may modify it; see Take
	Scratch []byte   // Replier: an empty buffer for a reply of up to 1 KiB; valid as long as Body
	Remote  net.Addr // the peer's address
	Peer    string   // the peer's authenticated name, or ""

	// Node is the name of the peer's node, taken from its certificate or, for a followed name, from the
	// directory. Otherwise it is empty, because SP does not carry names.
	Node string

	Done <-chan struct{} // Puller only: unique per connection; closed once the connection is closed and its messages are handled

	run *reading // nil if the message did not arrive on a connection
}

// Take returns the body in a slice that remains valid after the handler returns. Only small bodies are copied.
// Body must not be used afterward.
func (in *Inbound) Take() []byte {
	if in.run == nil || !in.run.own {
		return slices.Clone(in.Body)
	}
	in.run.taken = true
	return in.Body
}
