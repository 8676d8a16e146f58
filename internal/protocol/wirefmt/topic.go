package wirefmt

import (
	"encoding/binary"
	"errors"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/protocol/scan"
)

// TopicOp is the operation that a [TopicCall] requests.
type TopicOp uint8

// The values are used on the wire.
const (
	// TopicFetch registers a publisher. Number is one of TopicFetchPlain, TopicFetchNewcomers and
	// TopicFetchExtended. The reply is a [TopicInterest].
	TopicFetch TopicOp = iota

	// TopicLease is like TopicFetch, but is sent by an observer, which cannot receive notifications.
	TopicLease

	// TopicIntroduce announces a new subscriber to a rendezvous node. The reply is a [TopicPublishers].
	TopicIntroduce

	// TopicNotify tells a publisher that the sender's subscriptions have reached revision Number. The publisher sends
	// an empty reply once it has that revision.
	TopicNotify

	_ // 4 and 5 are not used
	_

	// TopicJob carries one run for a group: either one message or a gap. Number counts the messages dropped
	// before it.
	TopicJob

	// TopicChainedBatch carries runs of messages. Number increases with each batch. The receiver processes it after
	// the batch numbered Previous, so several batches can be in flight. The reply is a topic that the receiver's policy
	// has rejected, if any. The publisher collects the results with TopicAwaitResults.
	TopicChainedBatch

	// TopicAwaitResults confirms the first Number results, and waits for more. The reply is a [TopicResults].
	TopicAwaitResults

	// TopicFetchChanges fetches the changes to the receiver's subscriptions since revision Number.
	TopicFetchChanges

	// TopicFinalBatch is a TopicChainedBatch from a publisher that is shutting down, and so cannot wait for subscribers.
	TopicFinalBatch
)

// The values of Number in TopicFetch and TopicLease.
const (
	TopicFetchPlain     = iota // request only the interest
	TopicFetchNewcomers        // also request the new subscribers that announced themselves to the receiver, a rendezvous node
	TopicFetchExtended         // like TopicFetchNewcomers, with a reply in the extended form
)

// A publisher sets a job's To to TopicJobReportsSkip to learn whether its count of dropped messages arrived. A member
// that skips such a job replies with the single byte TopicJobSkipped instead of rejecting it.
const (
	TopicJobReportsSkip = 1
	TopicJobSkipped     = 1
)

// Limits of the pub/sub formats.
const (
	TopicCallSize = 26      // the size in bytes of a call's header, up to and including Number
	MaxTopicCount = 1 << 30 // the maximum number of messages in one run or gap

	topicRunOverhead = 2 + 4*binary.MaxVarintLen64 + 8 + 4 // excludes the topic, the headers and the first body
	topicStamped     = 0x80                                // a flag in the kind byte of a run
)

// TopicCall is a request sent by package pubsub. Fixed-size numbers are big-endian, v is a uvarint, and text
// is a length byte followed by that many bytes:
//
//	call  version:1 op:1 from:8 to:8 number:8, and for
//	      TopicJob              run*
//	      TopicChainedBatch     previous:8 run*
//	      TopicFinalBatch       the same
//	      TopicFetchChanges     newcomers:1 lease-ms:4
//	run   kind:1 topic:text headers ack:v after:v through:v [stamp:8] count:4 (length:v body)*
//
// Bit 0x80 of kind indicates that a stamp is present. A gap has no bodies. In a job, to:8 is split into timeout-ms:4
// to:4.
type TopicCall struct {
	Op       TopicOp
	From, To uint64 // the instance IDs of the sender and receiver; in a job, To is 0 or TopicJobReportsSkip
	Number   uint64 // the meaning depends on the TopicOp

	Previous  uint64        // for a chained batch: the number of the preceding batch, or 0 if all earlier batches have been answered
	Newcomers bool          // for TopicFetchChanges: also request new subscribers, as TopicFetchNewcomers does
	Lease     time.Duration // for TopicFetchChanges: how long an observer will cache the reply; 0 for a member
	Timeout   time.Duration // for a job: the handler's timeout, measured from its start; 0 lets the member decide

	Runs []byte // for a batch or job: the encoded runs; see CutTopicRun
}

// Append appends the encoding to dst. Further runs can be appended to the result.
func (c TopicCall) Append(dst []byte) []byte {
	if c.Op == TopicJob {
		c.To |= uint64(wireTimeout(c.Timeout)) << 32
	}
	dst = append64(append(dst, Version, byte(c.Op)), c.From, c.To, c.Number)
	switch c.Op {
	case TopicChainedBatch, TopicFinalBatch:
		dst = append64(dst, c.Previous)
	case TopicFetchChanges:
		dst = append(dst, flagIf(c.Newcomers, 1))
		dst = binary.BigEndian.AppendUint32(dst, wireTimeout(c.Lease))
	}
	return append(dst, c.Runs...)
}

// ParseTopicCall decodes b up to its runs, which alias b. Errors: *VersionError, *FormatError.
func ParseTopicCall(b []byte) (TopicCall, error) {
	r := newReader("topic call", b)
	c := TopicCall{Op: TopicOp(r.Uint(1)), From: r.Uint(8), To: r.Uint(8), Number: r.Uint(8)}
	switch c.Op {
	case TopicFetch, TopicLease, TopicIntroduce, TopicNotify, TopicAwaitResults:
	case TopicJob:
		c.Timeout = time.Duration(c.To>>32) * time.Millisecond
		c.To = uint64(uint32(c.To))
		c.Runs = r.Rest()
	case TopicChainedBatch, TopicFinalBatch:
		c.Previous = r.Uint(8)
		c.Runs = r.Rest()
	case TopicFetchChanges:
		c.Newcomers = r.Flags("newcomers", r.Uint(1), 1) != 0
		c.Lease = time.Duration(r.Uint(4)) * time.Millisecond
	default:
		r.Check("operation", scan.ErrKind)
	}
	return parsed(&r, c)
}

// TopicRunKind describes what a [TopicRun] carries.
type TopicRunKind uint8

// The values are used on the wire.
const (
	TopicLive   TopicRunKind = iota // messages as they are published
	TopicReplay                     // a retained message; if it has a Stamp and an empty body, the run carries only the Stamp
	TopicGap                        // Count messages were dropped; an empty topic means any topic
)

// TopicHead holds the fields that the messages of a run share. It is comparable.
type TopicHead struct {
	Kind    TopicRunKind
	Topic   string
	Headers codec.Headers
	Ack     uint64 // the number under which the publisher expects a result; 0 for none

	// Unless Through is 0, the run is only for subscriptions whose revision is above After and at most
	// Through. This ensures that each subscription receives a retained message either live or replayed, never
	// both.
	After, Through uint64

	// Stamp is when a retained message was published, in nanoseconds since 1970. It is 0 for other messages.
	Stamp uint64
}

// Size returns the maximum encoded size of h plus the length field of one body.
func (h *TopicHead) Size() int { return topicRunOverhead + len(h.Topic) + HeadersSize(h.Headers) }

// Append appends the header of a run of count messages to dst. The last four bytes of the header hold the
// count. Use [AppendTopicBody] to append the bodies.
func (h *TopicHead) Append(dst []byte, count int) []byte {
	dst = append(dst, byte(h.Kind)|flagIf(h.Stamp != 0, topicStamped))
	dst = AppendHeaders(appendShortText(dst, h.Topic), h.Headers)
	dst = appendUvarints(dst, h.Ack, h.After, h.Through)
	if h.Stamp != 0 {
		dst = append64(dst, h.Stamp)
	}
	return binary.BigEndian.AppendUint32(dst, uint32(count))
}

// AppendTopicBody appends one message of a run to dst.
func AppendTopicBody(dst, body []byte) []byte {
	return append(binary.AppendUvarint(dst, uint64(len(body))), body...)
}

// TopicRun is a sequence of consecutive messages from one publisher on one topic.
type TopicRun struct {
	TopicHead
	Count  int
	Bodies []byte // still encoded; see CutTopicBody
}

var errTopicRun = errors.New("inconsistent fields")

// CutTopicRun decodes the first run of b, and returns the bytes after it. Bodies aliases b.
// Errors: *FormatError.
func CutTopicRun(b []byte) (run TopicRun, rest []byte, err error) {
	r := reader{Input: b, What: "topic run"}
	kind := r.Uint(1)
	run.Kind = TopicRunKind(kind &^ topicStamped)
	run.Topic = r.ShortText()
	run.Headers = r.headers()
	run.Ack, run.After, run.Through = r.Uvarint(), r.Uvarint(), r.Uvarint()
	stamped := kind&topicStamped != 0
	if stamped {
		run.Stamp = r.Uint(8)
	}
	count := r.Uint(4)

	r.Check("topic", codec.ValidTopic(run.Topic))
	single := count == 1 && run.Kind != TopicGap
	switch {
	case run.Kind > TopicGap:
		r.Check("kind", scan.ErrKind)
	case count == 0 || count > MaxTopicCount:
		r.Check("count", errTopicRun)
	case run.Topic == "" && run.Kind != TopicGap:
		r.Check("topic", errTopicRun)
	case run.Ack != 0 && (!single || run.Kind != TopicLive):
		r.Check("ack", errTopicRun)
	case stamped && (!single || run.Stamp == 0):
		r.Check("stamp", errTopicRun)
	}
	run.Count = int(count)

	bodies := r.Input
	if run.Kind != TopicGap {
		for i := 0; i < run.Count && r.Err == nil; i++ {
			r.Bytes(r.Uvarint())
		}
	}
	if r.Err != nil {
		return TopicRun{}, nil, r.Err
	}
	run.Bodies = bodies[:len(bodies)-len(r.Input)]
	return run, r.Input, nil
}

// CutTopicBody splits the Bodies of a decoded run into the first message and the rest.
func CutTopicBody(bodies []byte) (body, rest []byte) {
	size, n := binary.Uvarint(bodies)
	end := n + int(size)
	return bodies[n:end:end], bodies[end:]
}

// appendShortText appends s, which has at most 255 bytes, with a 1-byte length prefix.
func appendShortText(dst []byte, s string) []byte { return append(append(dst, byte(len(s))), s...) }

func appendUvarints(dst []byte, numbers ...uint64) []byte {
	for _, n := range numbers {
		dst = binary.AppendUvarint(dst, n)
	}
	return dst
}
