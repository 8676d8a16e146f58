package flow

import "github.com/parley-mesh/parley/internal/protocol/wirefmt"

// limit returns the offset up to which the peer may send.
func (in *In) limit() uint64 { return max(in.consumed+uint64(in.Window), in.promised) }

// Extent returns the maximum number of bytes that can be buffered. It exceeds Window only after Shrink.
func (in *In) Extent() int { return int(in.limit() - in.consumed) }

// KeepsUp reports whether the reader is fast enough that a larger window could help.
func (in *In) KeepsUp() bool { return in.consumed > 0 && in.Waiting() <= in.Window/2 }

// Shrink reduces the window after the peer has given up its credit beyond offset. Credit up to offset stays valid,
// and data that has already arrived is kept.
func (in *In) Shrink(window int, offset uint64) {
	in.promised = max(min(offset, in.limit()), in.furthest())
	in.advertised = min(in.advertised, offset)
	in.Window = window
}

func (in *In) Credit() wirefmt.StreamCredit {
	return wirefmt.StreamCredit{Stopped: in.Stopped, Consumed: in.consumed, Limit: in.limit(), Bytes: in.bytes, Messages: in.messages}
}

// TakeWindowUpdate returns the Credit and marks it as advertised. The caller must send the Credit in a frame, which
// guarantees delivery because frames are resent until they are acknowledged.
func (in *In) TakeWindowUpdate() wirefmt.StreamCredit {
	c := in.Credit()
	in.advertised = c.Limit
	in.advertisedEnd = in.Stopped || in.AllRead()
	return c
}

// AckCredit returns the Credit for the acknowledgement of the last frame.
//
// The acknowledgment of a new frame counts as a window update, because the peer resends the frame if that
// acknowledgment is lost. The acknowledgment of a duplicate does not count, because the peer may ignore it.
func (in *In) AckCredit() wirefmt.StreamCredit {
	if in.Fresh {
		return in.TakeWindowUpdate()
	}
	return in.Credit()
}

// NeedsWindowUpdate reports whether the peer may be waiting for credit, and so needs an explicit update. That is the
// case when reading has finished, or half a window has been read since the last update.
func (in *In) NeedsWindowUpdate() bool {
	switch {
	case in.Stopped || in.AllRead():
		return !in.advertisedEnd
	case in.endKnown:
		return false // the peer has nothing more to send
	}
	return in.limit()-in.advertised >= uint64(in.Window+1)/2
}
