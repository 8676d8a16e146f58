package sp

import (
	"net"
	"slices"
	"sync/atomic"
)

// Message is a message received by Recv.
type Message struct {
	Body   []byte   // belongs to the caller
	Source Source   // the connection that it came by; see Peer.SendTo
	Remote net.Addr // the peer's address
	Peer   string   // the peer's authenticated name, or ""
	Node   string   // the peer's node; see Inbound.Node
}

// Source identifies one connection and is comparable. A peer that reconnects has a new Source.
// Keeping a Source does not keep an ended connection's memory.
type Source struct{ from *origin }

// origin is a Source's reference to its link.
type origin struct {
	name  string
	link  atomic.Pointer[link]  // nil: it has ended
	cause atomic.Pointer[error] // of that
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
	cause := l.pipe.endedBy()
	o.cause.Store(&cause)
	o.link.Store(nil)
}

// String is for logs: the peer's address, with its name when it has one.
func (s Source) String() string {
	if s.from == nil {
		return "nobody"
	}
	return s.from.name
}

// Inbound is a message received by a Replier or Puller. Its memory is used again when
// the handler has returned.
type Inbound struct {
	Body    []byte   // valid until the handler returns, which may modify it; see Take
	Scratch []byte   // Replier: an empty buffer for the reply, usually of 64 KiB; valid as long as Body
	Remote  net.Addr // the peer's address
	Peer    string   // the peer's authenticated name, or ""

	// Node is the peer's node: the one that its certificate names, or else the provider of a
	// followed name. Otherwise it is "", because SP carries no names.
	Node string

	Done <-chan struct{} // Puller: identifies the connection; closed when it has ended and its messages are handled

	run *reading // nil: it came over no connection
}

// Take returns Body for use after the handler has returned. It copies small bodies only. Body
// must not be used afterwards.
func (in *Inbound) Take() []byte {
	if in.run == nil || !in.run.own {
		return slices.Clone(in.Body)
	}
	in.run.taken = true
	return in.Body
}
