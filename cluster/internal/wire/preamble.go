package wire

import (
	"encoding/binary"
	"errors"
	"io"
)

// A connection to the gossip port that is not for gossip begins with a preamble: a kind, which neither TLS nor
// memberlist uses, and a sized body. Bare bytes follow, so TLS runs from end to end.
const (
	PreamblePort   = 0xb0 // a Port; behind it perhaps an encrypted ConnectRequest, for any other node that answers
	PreambleToken  = 0xb1 // a token: this is the connection that the receiver has asked for
	PreambleSplice = 0xb2 // a ConnectRequest, encrypted with the gossip key: connect me to that leaf
)

// maxPreamble has room for the seal of the largest certificate.
const maxPreamble = 8 << 10

var errPreamble = errors.New("the preamble is malformed")

// IsPreamble reports whether a connection's first byte begins a preamble.
func IsPreamble(first byte) bool { return first >= PreamblePort && first <= PreambleSplice }

// Preamble returns a whole preamble.
func Preamble(kind byte, body []byte) []byte { return append([]byte{kind}, Sized(body)...) }

// ReadPreamble reads the body that follows the kind, and no byte more. It is never empty.
func ReadPreamble(r io.Reader) ([]byte, error) {
	var size uint16
	if err := binary.Read(r, binary.BigEndian, &size); err != nil {
		return nil, err
	}
	if size == 0 || size > maxPreamble {
		return nil, errPreamble
	}
	body := make([]byte, size)
	_, err := io.ReadFull(r, body)
	return body, err
}

// Port asks for one of a node's other ports: instance (8 bytes), port (2), and 1 if Confirm.
type Port struct {
	Instance uint64 // tells nodes apart that advertise one address; without the gossip key it cannot be known
	Number   uint16 // as advertised, whatever number it is published under
	Confirm  bool   // the node first sends Accepted or NotShared
}

// PortSize is the length of an encoded Port.
const PortSize = 11

// The answers to a Port or a ConnectRequest.
const (
	Accepted  = 1
	NotShared = 2
	NoRoute   = 3 // the third node does not reach the instance
	HomeBusy  = 4 // the third node refuses

	// Only after FlagDetails.
	Through   = 5 // a sized and encrypted short name of the node that copies, empty for a proxy; then another answer
	Meets     = 6 // see Introduction
	RelayFull = 7 // the third node copies as many connections as it may
	RelayOff  = 8 // the third node copies for nobody
)

// Append appends the encoding of p.
func (p Port) Append(b []byte) []byte {
	b = binary.BigEndian.AppendUint64(b, p.Instance)
	b = binary.BigEndian.AppendUint16(b, p.Number)
	return appendBool(b, p.Confirm)
}

// ParsePort decodes a Port. It ignores further bytes, which later releases may add.
func ParsePort(b []byte) (Port, error) {
	r := reader{b: b}
	p := r.port()
	if r.truncated {
		return Port{}, errPreamble
	}
	return p, nil
}

func (r *reader) port() Port {
	return Port{Instance: r.number(8), Number: uint16(r.number(2)), Confirm: r.number(1) == 1}
}

func appendBool(b []byte, set bool) []byte {
	if set {
		return append(b, 1)
	}
	return append(b, 0)
}
