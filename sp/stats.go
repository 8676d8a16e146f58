package sp

import (
	"sync/atomic"

	"github.com/parley-mesh/parley/sp/internal/stream"
)

// Stats has the gauges (int) and counters (uint64) of a socket, RequestConn or PushConn. Fields
// that do not apply to a role stay zero.
type Stats struct {
	Pipes    int // connections, and broken ones of which messages are still handled
	Pending  int // connections in the handshake
	Handling int // Replier, Puller: messages in or waiting for a handler; RequestConn, Requester: outstanding requests
	Unsent   int // Pusher: messages accepted and not yet written

	Dialing         int    // addresses to connect to that have no connection at present
	Dialed          uint64 // connections that a socket made
	DialFailures    uint64 // attempts to make one that failed
	Accepted        uint64 // connections that a listener took after the handshake
	Refused         uint64 // connections closed because of MaxPipes, MaxPending or MaxPerPeer
	OverPending     uint64 // of these, because of MaxPending
	OverPerPeer     uint64 // of these, because of MaxPerPeer
	Unidentified    uint64 // connections rejected by Config.Identify or Config.Identity
	AcceptErrors    uint64 // failures to accept a connection: no file descriptors left, say
	HandshakeFailed uint64 // connections that did not complete the handshake, for whatever reason

	MessagesIn, BytesIn   uint64 // SP messages, and their bytes with SP headers
	MessagesOut, BytesOut uint64 // the same, written to connections

	TooLarge    uint64 // messages over MaxMessage: received (the peer was disconnected) or refused to a sender
	Malformed   uint64 // messages without a valid SP header
	Stall       uint64 // peers disconnected after StallTimeout
	Dropped     uint64 // messages received and never given to the handler, or to a Recv
	RepliesLost uint64 // Replier: replies of the handler that could not be written
	LateReplies uint64 // RequestConn, Requester, Surveyor: replies that arrived after their call ended
	Resent      uint64 // idempotent requests and unwritten pushes sent again after a lost connection

	Filtered uint64 // Subscriber: messages received that no subscription matched
	Expired  uint64 // Star, Peer: messages received that had gone through too many sockets
	Skipped  uint64 // messages not queued for a connection that had no room, once for each connection
	Unheard  uint64 // messages to all, sent while there was no connection
	SendLost uint64 // messages that were queued and never wholly written

	Panics   uint64 // panics recovered in the handler or in Config.Identify
	Declined uint64 // Replier, Requester: requests declined because of Config.Handling
}

// counters is the part of Stats that only grows.
type counters struct {
	dialed, dialFailures               atomic.Uint64
	accepted, refused, handshakeFailed atomic.Uint64
	overPending, overPerPeer           atomic.Uint64
	unidentified, acceptErrors         atomic.Uint64
	traffic                            stream.Counters
	tooLarge, malformed, stall         atomic.Uint64
	dropped, repliesLost, lateReplies  atomic.Uint64
	filtered, expired                  atomic.Uint64
	skipped, unheard                   atomic.Uint64
	sendLost, sendLostBytes            atomic.Uint64
	resent, panics, declined           atomic.Uint64
}

func (c *counters) snapshot() Stats {
	return Stats{
		Dialed: c.dialed.Load(), DialFailures: c.dialFailures.Load(),
		Accepted: c.accepted.Load(), Refused: c.refused.Load(), HandshakeFailed: c.handshakeFailed.Load(),
		OverPending: c.overPending.Load(), OverPerPeer: c.overPerPeer.Load(),
		Unidentified: c.unidentified.Load(), AcceptErrors: c.acceptErrors.Load(),
		MessagesIn: c.traffic.MessagesIn.Load(), BytesIn: c.traffic.BytesIn.Load(),
		MessagesOut: c.traffic.MessagesOut.Load(), BytesOut: c.traffic.BytesOut.Load(),
		TooLarge: c.tooLarge.Load(), Malformed: c.malformed.Load(), Stall: c.stall.Load(),
		Dropped: c.dropped.Load(), RepliesLost: c.repliesLost.Load(), LateReplies: c.lateReplies.Load(),
		Filtered: c.filtered.Load(), Expired: c.expired.Load(),
		Skipped: c.skipped.Load(), Unheard: c.unheard.Load(), SendLost: c.sendLost.Load(),
		Resent: c.resent.Load(), Panics: c.panics.Load(), Declined: c.declined.Load(),
	}
}
