package pubsub

import (
	"encoding/binary"
	"errors"
	"time"

	"github.com/parley-mesh/parley/codec"
)

// All calls are requests to reservedTopic. Fixed numbers are big-endian, v is a uvarint, and a text
// is one byte of length and the bytes.
//
//	call       version:1 op:1 from-instance:8 to-instance:8 number:8 run*
//	run        kind:1 topic:text headers ack:v after:v through:v count:4 (length:v body)*
//	interest   revision:v largest-call:v count:v (pattern:text group:text revision:v)* testimony
//	publishers longest-lease-ns:v testimony
//	testimony  doubts:1 (name:text id:8)*
const (
	reservedTopic = "$topics"
	wireVersion   = 1
	callSize      = 26
	runOverhead   = 2 + 4*binary.MaxVarintLen64 + 4 // beside topic, headers and the first body
)

const (
	opFetch     = iota // registers a publisher; the reply is an interest, with new subscribers unless number is 0
	opLease            // opFetch by an observer
	opIntroduce        // by a new subscriber; the reply is the publishers
	opNotify           // number is a revision; the reply follows when the publisher has it
	opBatch            // number grows with each batch; the reply is a topic that the policy rejected, if any
	opCollect          // number is an ack; the reply is one of the results below
	opJob              // one message for a group, or only a runGap; number counts those dropped before it
)

const (
	resultHandled = iota
	resultUnmatched
	resultForbidden
	resultLagged
	resultDeferred
	resultUnseen       // by all subscriptions; to a publisher that predates it, the result is unknown
	resultPartlyUnseen // other subscriptions had it
)

const (
	runLive   = iota
	runReplay // a kept message
	runGap    // count messages were dropped, and no bodies follow; the empty topic stands for any
)

var errMalformed = errors.New("malformed message about topics, or one of a later release")

// head is what the messages of a run share.
type head struct {
	kind    byte
	topic   string
	headers codec.Headers
	ack     uint64 // 0: not Acked

	// Unless through is 0, the run is only for subscriptions made after one revision and by another.
	// That gives each subscription a kept message either live or replayed, never both.
	after, through uint64
}

// run is consecutive messages of one publisher. Subscriptions share it and decode it as they go.
type run struct {
	head
	count  int
	bodies []byte

	from   string
	result *result // if Acked
	loan   *loan   // nil: the bodies are left to the garbage collector
}

type call struct {
	op               byte
	from, to, number uint64
	runs             []*run
}

func appendCall(b []byte, op byte, from, to, number uint64) []byte {
	b = append(b, wireVersion, op)
	b = binary.BigEndian.AppendUint64(b, from)
	b = binary.BigEndian.AppendUint64(b, to)
	return binary.BigEndian.AppendUint64(b, number)
}

func appendText(b []byte, s string) []byte { return append(append(b, byte(len(s))), s...) }

func (h *head) size() int { return runOverhead + len(h.topic) + h.headers.Size() }

func (h *head) append(b []byte, count int) []byte {
	b = h.headers.Append(appendText(append(b, h.kind), h.topic))
	b = binary.AppendUvarint(binary.AppendUvarint(binary.AppendUvarint(b, h.ack), h.after), h.through)
	return binary.BigEndian.AppendUint32(b, uint32(count))
}

func appendBody(b, body []byte) []byte {
	return append(binary.AppendUvarint(b, uint64(len(body))), body...)
}

// cutBody splits the bodies of a parsed run.
func cutBody(b []byte) (body, rest []byte) {
	size, n := binary.Uvarint(b)
	end := n + int(size)
	return b[n:end:end], b[end:]
}

// reader reads zeros after its first error.
type reader struct {
	b   []byte
	err error
}

func (r *reader) require(ok bool) {
	if !ok {
		r.b, r.err = nil, errMalformed
	}
}

func (r *reader) take(n uint64) (b []byte) {
	if r.require(n <= uint64(len(r.b))); r.err == nil {
		b, r.b = r.b[:n], r.b[n:]
	}
	return b
}

func (r *reader) fixed(size uint64) (v uint64) {
	for _, c := range r.take(size) {
		v = v<<8 | uint64(c)
	}
	return v
}

func (r *reader) uvarint() uint64 {
	v, n := binary.Uvarint(r.b)
	if r.require(n > 0); n > 0 {
		r.b = r.b[n:]
	}
	return v
}

func (r *reader) text() string { return string(r.take(r.fixed(1))) }

// parseCall checks a whole call. The bodies alias b.
func parseCall(b []byte) (call, error) {
	r := reader{b: b}
	r.require(r.fixed(1) == wireVersion)
	c := call{op: byte(r.fixed(1)), from: r.fixed(8), to: r.fixed(8), number: r.fixed(8)}
	for len(r.b) > 0 {
		c.runs = append(c.runs, r.run())
	}
	if c.op == opJob {
		r.require(len(c.runs) == 1 && c.runs[0].kind != runReplay && c.runs[0].topic != "" && c.runs[0].count == 1 && c.number <= maxGap)
	} else {
		r.require(c.op < opJob && (c.op == opBatch || c.runs == nil))
	}
	return c, r.err
}

// maxGap is the largest count of dropped messages that is reported at once.
const maxGap = 1 << 30

func (r *reader) run() *run {
	x := &run{head: head{kind: byte(r.fixed(1)), topic: r.text()}}
	var err error
	x.headers, r.b, err = codec.CutHeaders(r.b)
	r.require(err == nil && x.kind <= runGap && (x.kind == runGap && x.topic == "" || CheckTopic(x.topic) == nil))
	x.ack, x.after, x.through, x.count = r.uvarint(), r.uvarint(), r.uvarint(), int(r.fixed(4))
	r.require(x.count > 0 && x.count <= maxGap && (x.ack == 0 || x.count == 1 && x.kind == runLive))
	bodies := r.b
	for i := 0; x.kind != runGap && i < x.count && r.err == nil; i++ {
		r.take(r.uvarint())
	}
	x.bodies = bodies[:len(bodies)-len(r.b)]
	return x
}

// selector is one entry of a node's interest.
type selector struct{ pattern, group string }

func (s selector) size() int { return 2 + len(s.pattern) + len(s.group) + binary.MaxVarintLen64 }

// interest is the reply to a fetch.
type interest struct {
	revision  uint64
	maxCall   int
	selectors map[selector]uint64 // the revision of the latest subscription to each
	newcomers testimony
}

func (in *interest) encode() []byte {
	b := binary.AppendUvarint(binary.AppendUvarint(nil, in.revision), uint64(in.maxCall))
	b = binary.AppendUvarint(b, uint64(len(in.selectors)))
	for s, revision := range in.selectors {
		b = binary.AppendUvarint(appendText(appendText(b, s.pattern), s.group), revision)
	}
	return in.newcomers.append(b, in.maxCall)
}

func parseInterest(b []byte) (interest, error) {
	r := reader{b: b}
	in := interest{revision: r.uvarint(), maxCall: int(min(r.uvarint(), codec.MaxBody)), selectors: make(map[selector]uint64)}
	count, size := r.uvarint(), 0
	for r.require(count <= MaxPatterns && len(b) <= in.maxCall); count > 0 && r.err == nil; count-- {
		s := selector{r.text(), r.text()}
		in.selectors[s] = r.uvarint()
		size += s.size()
		r.require(size <= maxInterestBytes && CheckPattern(s.pattern) == nil && checkGroup(s.group) == nil)
	}
	in.newcomers = r.testimony()
	return in, r.err
}

// encodePublishers returns the reply to an introduction. leased is how long observers use what they have fetched.
func encodePublishers(leased time.Duration, publishers testimony, limit int) []byte {
	return publishers.append(binary.AppendUvarint(nil, uint64(max(leased, 0))), limit)
}

func parsePublishers(b []byte) (leased time.Duration, publishers testimony, err error) {
	r := reader{b: b}
	leased, publishers = time.Duration(min(r.uvarint(), uint64(leaseTime))), r.testimony()
	return leased, publishers, r.err
}

// testimony is the publishers or the new subscribers that a witness names.
type testimony struct {
	doubts byte // why some may be missing
	named  []instance
}

const (
	doubtCut      = 1 << iota // the rest did not fit
	doubtUnsteady             // the node is no steady witness in its own view
)

// append appends as many instances as keep b within limit bytes.
func (t testimony) append(b []byte, limit int) []byte {
	at := len(b)
	b = append(b, t.doubts)
	for n, i := range t.named {
		if n == maxPeers || len(b)+1+len(i.name)+8 > limit {
			b[at] |= doubtCut
			break
		}
		b = binary.BigEndian.AppendUint64(appendText(b, i.name), i.id)
	}
	return b
}

func (r *reader) testimony() testimony {
	t := testimony{doubts: byte(r.fixed(1))}
	for len(r.b) > 0 {
		i := instance{r.text(), r.fixed(8)}
		r.require(codec.ValidName(i.name) == nil && len(t.named) < maxPeers)
		t.named = append(t.named, i)
	}
	return t
}
