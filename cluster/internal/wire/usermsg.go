// Package wire has the bytes that nodes exchange at the gossip port: Parley's user messages, its part of a state exchange,
// and the few messages of memberlist that Parley reads or writes itself.
//
// Numbers are big endian. A "sized" field has its length in front, in 2 bytes.
package wire

import (
	"crypto/rand"
	"encoding/binary"
	"slices"
)

// A user message is what memberlist carries for Parley: version, kind and payload. The two bytes also protect
// memberlist, which counts the messages of a packet in one byte: fewer than 255 of them fit.
const (
	MsgVersion = 1
	MsgHeader  = 2
)

// The kinds of user message, and their payloads.
const (
	MsgGossip          = 1  // the payload of Node.Gossip
	MsgDirect          = 2  // for the gossip consumer, but not to be relayed: Node.SendReliable, and direct broadcasts
	MsgGoodbye         = 3  // instance (8 bytes), name
	MsgQuery           = 4  // a codec.ServiceQuery; with certificates, inside a Request
	MsgAnswer          = 5  // a codec.ServiceAnswer; with certificates, behind a sized seal
	MsgRecord          = 6  // a codec.Record
	MsgCheck           = 7  // from the first release only: a Request of token (8), target instance (8), sender's record
	MsgCheckReply      = 8  // token (8), sized seal, the target's record
	MsgFull            = 9  // FullCluster or FullName
	MsgQueryWithRecord = 10 // the sender's record, sized, then the payload of a MsgQuery
	MsgCertificate     = 11 // a full seal, which includes the certificate
	MsgConnect         = 12 // a ConnectRequest; only to leaves
)

// The limits that a MsgFull names.
const (
	FullCluster = 1
	FullName    = 2
)

// UserMsg returns a user message whose payload is the concatenated parts.
func UserMsg(kind byte, parts ...[]byte) []byte {
	return slices.Concat(append([][]byte{{MsgVersion, kind}}, parts...)...)
}

// Goodbye returns a MsgGoodbye.
func Goodbye(name string, instance uint64) []byte {
	return UserMsg(MsgGoodbye, binary.BigEndian.AppendUint64(nil, instance), []byte(name))
}

// RandomID returns an unpredictable number other than 0, for instances and tokens.
func RandomID() uint64 {
	var b [8]byte
	_, _ = rand.Read(b[:]) // never fails
	return max(1, binary.BigEndian.Uint64(b[:]))
}

// Sized returns b as a sized field.
func Sized(b []byte) []byte { return append(binary.BigEndian.AppendUint16(nil, uint16(len(b))), b...) }

// CutSized splits b behind its leading sized field. Both results are nil if b is too short.
func CutSized(b []byte) (field, after []byte) {
	r := reader{b: b}
	field = r.sized(2)
	return field, r.b
}

// Request is a signed request: number (8 bytes), sized seal, body.
type Request struct {
	Kind   byte   // of the user message
	Number uint64 // grows with each request of an instance, which exposes replays
	Seal   []byte
	Body   []byte
}

// Signed returns the parts that the seal covers.
func (q Request) Signed() [][]byte {
	return [][]byte{binary.BigEndian.AppendUint64([]byte{q.Kind}, q.Number), q.Body}
}

// Payload returns the encoding of q.
func (q Request) Payload() []byte {
	return slices.Concat(binary.BigEndian.AppendUint64(nil, q.Number), Sized(q.Seal), q.Body)
}

// ParseRequest decodes a payload. The result aliases it, and has no Body if the payload is truncated.
func ParseRequest(kind byte, payload []byte) Request {
	r := reader{b: payload}
	q := Request{Kind: kind, Number: r.number(8), Seal: r.sized(2)}
	q.Body = r.b
	return q
}

// reader takes fields from the front of b. After the first truncated field it returns zero values.
type reader struct {
	b         []byte
	truncated bool
	malformed bool // an entry of a state exchange has a form that memberlist does not write
}

func (r *reader) bytes(n uint64) (field []byte) {
	if n > uint64(len(r.b)) {
		r.b, r.truncated = nil, true
		return nil
	}
	field, r.b = r.b[:n], r.b[n:]
	return field
}

func (r *reader) number(width uint64) (value uint64) {
	for _, c := range r.bytes(width) {
		value = value<<8 | uint64(c)
	}
	return value
}

func (r *reader) sized(width uint64) []byte { return r.bytes(r.number(width)) }
