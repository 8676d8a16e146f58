package sp

import (
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/parley-mesh/parley/sp/internal/stream"
	"github.com/parley-mesh/parley/sp/internal/wire"
)

// SP has no message for "busy" or "failed". A Replier sends these as notices, and only to a
// Requester that has announced that it understands them.
//
// The announcement is the id of the connection's first request, so other repliers see plain SP.
// It counts only without hops before it, because a bridge would not pass notices on.
//
// A notice is one byte of kind and a 32-bit value. Its first bit is clear and that of every
// request id is set. So a notice matches no request, even at a peer whose random first id
// happens to be announceID (one connection in 2^31).
const (
	announceID    uint32 = 0xd09a17e5
	declinableBit uint32 = 1 << 30 // in a request id: decline the request rather than queue it

	noticeSize = 1 + wire.WordSize

	noticeDeclined = 1 // value: the request's id. A noticeFree follows.
	noticeFree     = 2 // value: Config.Handling. A handler has returned.
	noticePanicked = 3 // value: the request's id
)

var errDeclined = errors.New("the provider is busy")

// readAnnouncement examines the header of a connection's first request.
func (l *link) readAnnouncement(header []byte) {
	l.hadRequest = true
	l.takesNotices = l.s.role.info.Self == wire.Rep.Self && binary.BigEndian.Uint32(header) == announceID
}

// notify sends a notice about the request with the given header. It waits for room as a reply does.
func (l *link) notify(kind byte, header []byte) {
	l.reply(stream.Together, append([]byte{kind}, header[:wire.WordSize]...), nil, nil)
}

// takeNotice acts on a frame that is not a reply.
func (r *RequestConn) takeNotice(frame []byte) error {
	if r.onCapacity == nil || len(frame) != noticeSize {
		return errNoID
	}
	value := binary.BigEndian.Uint32(frame[1:])
	switch frame[0] {
	case noticeDeclined:
		r.c.stats.declined.Add(1)
		r.setCapacity(0)
		r.failCall(value, errDeclined)
	case noticeFree:
		r.setCapacity(int(min(int64(max(value, 1)), int64(r.c.cfg.InFlight))))
	case noticePanicked:
		r.failCall(value, ErrPanicked)
	default:
		return errNoID
	}
	return nil
}

var errNoID = fmt.Errorf("%w: a reply without an id", ErrMalformed)

// setCapacity records how many requests the peer takes at once; 0 means none until further notice.
func (r *RequestConn) setCapacity(n int) {
	r.mu.Lock()
	r.awaitsNotice = n == 0
	r.mu.Unlock()
	r.onCapacity(n)
}

// failCall ends the request with the given id, if it is still outstanding.
func (r *RequestConn) failCall(id uint32, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if c := r.calls[id&uint32(len(r.calls)-1)]; c != nil && c.id == id {
		r.removeLocked(c)
		r.finish(c, err)
	}
}
