package sp

import (
	"sync/atomic"

	"github.com/parley-mesh/parley/sp/internal/stream"
)

// Stats holds the gauges (int) and counters (uint64) of a socket, RequestConn or PushConn. Fields that do not
// apply to a role are zero.
type Stats struct {
	Pipes    int // connections, including broken ones whose messages are still being handled
	Pending  int // connections in the handshake
	Handling int // Replier, Puller: messages in or waiting for a handler; RequestConn, Requester: outstanding requests
	Unsent   int // Pusher: messages accepted and not yet written

	Dialing         int    // dialed addresses that are not currently connected
	Dialed          uint64 // outgoing connections established
	DialFailures    uint64 // failed connection attempts
	Accepted        uint64 // incoming connections accepted after the handshake
	Refused         uint64 // connections closed because of MaxPipes, MaxPending or MaxPerPeer
	OverPending     uint64 // the subset of Refused caused by MaxPending
	OverPerPeer     uint64 // the subset of Refused caused by MaxPerPeer
	Unidentified    uint64 // connections rejected by Config.Identify or Config.Identity
	AcceptErrors    uint64 // failures to accept a connection, for example for lack of file descriptors
	HandshakeFailed uint64 // connections that did not complete the handshake, for whatever reason

	MessagesIn, BytesIn   uint64 // SP messages received, and their size including SP headers
	MessagesOut, BytesOut uint64 // SP messages written, and their size including SP headers

	TooLarge    uint64 // messages over MaxMessage, either received (disconnecting the peer; not counted over ipc, ws and wss) or rejected when sending
	Malformed   uint64 // messages without a valid SP header
	Stall       uint64 // peers disconnected after StallTimeout, and incoming handshakes that timed out
	Dropped     uint64 // messages received and never given to the handler, or to a Recv
	RepliesLost uint64 // Replier: replies of the handler that could not be written
	LateReplies uint64 // RequestConn, Requester, Surveyor: replies that arrived after their call had finished
	Resent      uint64 // idempotent requests and unwritten pushes sent again after a lost connection

	Filtered uint64 // Subscriber: messages received that no subscription matched
	Expired  uint64 // Star, Peer: received messages that exceeded the hop limit
	Skipped  uint64 // messages skipped because a connection's queue was full, counted once per connection
	Unheard  uint64 // messages sent to all peers while there were no connections
	SendLost uint64 // messages that were queued but never completely written

	Panics   uint64 // panics recovered in the handler or in Config.Identify
	Declined uint64 // Replier, Requester: requests declined because of Config.Handling
}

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
