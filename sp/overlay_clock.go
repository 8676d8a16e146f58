package sp

import (
	"encoding/binary"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/sp/internal/wire"
)

// This file tells a Replier when each request was sent, without synchronized clocks; see configAPI.Stamps.
//
// The Replier's clock starts when it accepts the connection, and each reply carries its reading. That reading is older
// than the reply's arrival, so the dialer has a lower bound for the Replier's clock, with which it stamps its requests.
// A stamp is thus never later than the moment at which the request was queued. It is earlier by the quickest
// reply's time in transit or, before the first reply, by the duration of the handshake.
//
// A stamp takes the place of two bridges in the header of a request, so any other replier just repeats it. It has
// stampMark in its first 16 bits, and a number of stampUnits in the next 16 and the last 31.
const (
	stampSize = 2 * wire.WordSize
	stampMark = 0x7a5c
	stampUnit = 10 * time.Microsecond
)

func appendStamp(dst []byte, t time.Duration) []byte {
	units := uint64(t / stampUnit)
	return binary.BigEndian.AppendUint64(dst, stampMark<<48|units>>31<<32|units&(1<<31-1))
}

// parseStamp returns the stamp with which a request or reply begins.
func parseStamp(frame []byte) (t time.Duration, ok bool) {
	if len(frame) < stampSize+wire.WordSize || binary.BigEndian.Uint16(frame) != stampMark || frame[wire.WordSize]&wire.IDBit != 0 {
		return 0, false
	}
	units := uint64(binary.BigEndian.Uint16(frame[2:]))<<31 | uint64(binary.BigEndian.Uint32(frame[wire.WordSize:]))
	return time.Duration(units) * stampUnit, true
}

// restamp replaces the stamp in the header of a request with the time of its reply.
func (l *link) restamp(header []byte) {
	if _, ok := parseStamp(header); ok && l.s.cfg.wired().Stamps {
		appendStamp(header[:0], time.Since(l.pipe.accepted))
	}
}

// SentAt returns a time that is not later than the moment at which the peer queued the request. Without a stamp, it
// returns ReadAt. It must be called before Detach.
func (a inboundAPI) SentAt(in *Inbound) time.Time {
	readAt := a.ReadAt(in)
	if in.run == nil {
		return readAt
	}
	if stamp, ok := parseStamp(in.run.header); ok {
		if sent := in.run.link.pipe.accepted.Add(stamp); sent.Before(readAt) {
			return sent
		}
	}
	return readAt
}

// maxDrift is the inverse of the greatest rate at which two clocks are assumed to drift apart.
const maxDrift = 5000

// peerClock holds a lower bound for the difference between a Replier's clock and the age of the RequestConn.
type peerClock struct {
	offset atomic.Int64 // a time.Duration

	// Only the goroutine that reads replies uses these fields.
	best, bestAt time.Duration // the reading of the quickest reply, and when it arrived
}

// observe records that a reply with the given stamp had arrived at now. A slower reply than the best says nothing new,
// so the bound then falls only by the possible drift.
func (c *peerClock) observe(stamp, now time.Duration) {
	offset := c.best - (now-c.bestAt)/maxDrift
	if stamp-now >= offset {
		offset, c.best, c.bestAt = stamp-now, stamp-now, now
	}
	c.offset.Store(int64(offset))
}

// appendHeader appends the header of the request with the given ID.
func (r *RequestConn) appendHeader(dst []byte, id uint32) []byte {
	if r.c.cfg.wired().Stamps {
		dst = appendStamp(dst, max(time.Since(r.began)+time.Duration(r.clock.offset.Load()), 0))
	}
	return binary.BigEndian.AppendUint32(dst, id)
}

// cutStamp reads the stamp of a reply, if it has one, and returns the rest.
func (r *RequestConn) cutStamp(frame []byte) []byte {
	stamp, ok := parseStamp(frame)
	if !ok || !r.c.cfg.wired().Stamps {
		return frame
	}
	r.clock.observe(stamp, r.c.pipe.in.ReadAt.Sub(r.began))
	return frame[stampSize:]
}
