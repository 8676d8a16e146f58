package wirefmt

import (
	"encoding/binary"
	"fmt"
	"math"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/protocol/scan"
	"github.com/parley-mesh/parley/internal/protocol/valid"
)

// Job marks an envelope as a message for a group. The receiver rejects the message immediately unless it has a
// free slot, and reports its capacity in [Reply.Room]. The zero Job means that the sender addressed the node
// by name.
//
// Such an envelope has version 3, and kind 1, 2 or 3. It is sent to the REP endpoint, even if it is a push. It
// differs from version 2 (see [Version]) as follows:
//
//	 1     1  version, 3
//	48     4  ticket; 0: none
//	52     4  round trip, microseconds
//	56     1  G, length of group, not 0
//	57     1  J, length of the job's topic
//	58     1  flags: 1 unlisted
//	59     1  place; 0: none
//	60     F  from; to, topic and key follow
//	 …     G  group
//	 …     J  the job's topic
//	 …     B  body
//
// The reply may have version 2, in which bytes 22 and 23 hold [Reply.Room].
type Job struct {
	Group    string        // see ValidGroup
	Topic    string        // the topic whose handler slots the job uses; set only if the envelope has an internal ($) topic
	RTT      time.Duration // the sender's estimate of the round trip, whole microseconds on the wire
	Ticket   uint32        // the ticket of the Line request that reserved a slot for the job, or 0
	Unlisted bool          // Group is only a label; the receiver need not belong to it

	// Place is the position, starting at 1, of an outbox job among the jobs with the same ticket. The receiver starts
	// these jobs in order, and frees each slot before the job's receipt is on disk.
	Place uint8
}

const (
	jobVersion  = 3
	jobHeader   = 12
	roomVersion = 2 // the version of a reply that has Room

	flagUnlisted = 1
)

func (j *Job) size() int {
	if j.Group == "" {
		return 0
	}
	return jobHeader + len(j.Group) + len(j.Topic)
}

func (j *Job) check() error {
	if j.Group == "" {
		return nil
	}
	if err := valid.Group(j.Group); err != nil {
		return err
	}
	return codec.ValidTopic(j.Topic)
}

func (j *Job) appendHeader(b []byte) []byte {
	b = binary.BigEndian.AppendUint32(b, j.Ticket)
	b = binary.BigEndian.AppendUint32(b, uint32(min(max(j.RTT.Microseconds(), 0), math.MaxUint32)))
	return append(b, byte(len(j.Group)), byte(len(j.Topic)), flagIf(j.Unlisted, flagUnlisted), j.Place)
}

func (j *Job) parseHeader(r *reader) (group, topic uint64) {
	j.Ticket, j.RTT = uint32(r.Uint(4)), time.Duration(r.Uint(4))*time.Microsecond
	if group, topic = r.Uint(1), r.Uint(1); group == 0 {
		r.Check("job", fmt.Errorf("%w: no group", scan.ErrFlags))
	}
	j.Unlisted = r.Flags("job", r.Uint(1), flagUnlisted) != 0
	j.Place = uint8(r.Uint(1))
	return group, topic
}

// Line is the body of a request to the topic "$line". A sender uses it to queue for handler slots on a busy
// member, or to release them. The envelope's [Job] specifies the group, the topic and the ticket.
//
//	offset  size  field
//	     0     1  1 wait, 2 release, 3 wait or share
//	     1     1  kind of the jobs, 1 to 3
//	     2     1  slots
//	     3     …  reserved topic, to the end
//
// The member answers a wait once it has reserved slots; see [LineAnswer].
type Line struct {
	Release  bool       // leave the queue, and release Slots of the slots reserved for the ticket
	MayShare bool       // do not wait if another ticket of this sender is waiting for the same slots; ignored with Release
	Kind     codec.Kind // the kind of the waiting jobs
	Slots    uint8      // the number of slots to reserve or release
	Reserved string     // the jobs' internal ($) topic; empty for application messages
}

const (
	lineWait    = 1
	lineRelease = 2
	lineShare   = 3
)

// Append appends the encoding to dst and returns the extended slice.
func (l *Line) Append(dst []byte) []byte {
	op := byte(lineWait)
	if l.Release {
		op = lineRelease
	} else if l.MayShare {
		op = lineShare
	}
	return append(append(dst, op, byte(l.Kind), l.Slots), l.Reserved...)
}

// ParseLine decodes untrusted input. Its error is a *FormatError.
func ParseLine(b []byte) (Line, error) {
	r := reader{Input: b, What: "line request"}
	op := r.Uint(1)
	l := Line{Release: op == lineRelease, MayShare: op == lineShare, Kind: codec.Kind(r.Uint(1)), Slots: uint8(r.Uint(1)), Reserved: string(r.Rest())}
	switch {
	case op < lineWait || op > lineShare:
		r.Check("", fmt.Errorf("%w %#x", scan.ErrFlags, op))
	case l.Kind < codec.KindPush || l.Kind > codec.KindRequest:
		r.Check("", fmt.Errorf("%w %d", scan.ErrKind, uint8(l.Kind)))
	}
	r.Check("", codec.ValidTopic(l.Reserved))
	return parsed(&r, l)
}

// LineAnswer is the body of the reply to a [Line] request for slots.
//
//	offset  size  field
//	     0     1  slots
//	     1     4  the shared ticket, not 0; only for "wait or share", and only with no slots
type LineAnswer struct {
	Slots  uint8  // slots reserved for the ticket; 0: the ticket has left the queue
	Shared uint32 // the sender's ticket that waits for the same slots; 0: none
}

// Append appends the encoding to dst and returns the extended slice.
func (a LineAnswer) Append(dst []byte) []byte {
	if a.Shared == 0 {
		return append(dst, a.Slots)
	}
	return binary.BigEndian.AppendUint32(append(dst, 0), a.Shared)
}

// ParseLineAnswer decodes untrusted input. Its error is a *FormatError.
func ParseLineAnswer(b []byte) (LineAnswer, error) {
	r := reader{Input: b, What: "line answer"}
	a := LineAnswer{Slots: uint8(r.Uint(1))}
	if a.Slots == 0 && len(r.Input) > 0 {
		a.Shared = uint32(r.Uint(4))
		if a.Shared == 0 {
			r.Check("", fmt.Errorf("%w: no ticket", scan.ErrFlags))
		}
	}
	return parsed(&r, a)
}
