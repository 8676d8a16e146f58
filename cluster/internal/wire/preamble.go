package wire

import (
	"encoding/binary"
	"errors"
	"io"
)

// A non-gossip connection to the gossip port starts with a preamble: a kind byte that neither TLS nor memberlist
// uses, and a sized body. Raw bytes follow, so TLS runs end to end.
const (
	PreamblePort   = 0xb0 // a Port, optionally followed by an encrypted ConnectRequest in case another node answers
	PreambleToken  = 0xb1 // a token's proof, which identifies a connection that the receiver requested
	PreambleSplice = 0xb2 // a ConnectRequest, encrypted with the gossip key, that asks a home to relay to a leaf
)

// maxPreamble is the maximum size of a preamble's body, which fits the seal of the largest certificate.
const maxPreamble = 8 << 10

var errPreamble = errors.New("the preamble is malformed")

func IsPreamble(first byte) bool { return first >= PreamblePort && first <= PreambleSplice }

func Preamble(kind byte, body []byte) []byte { return append([]byte{kind}, Sized(body)...) }

// ReadPreamble reads the body that follows the kind byte, without reading past it. The body is never empty.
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

// Port requests one of a node's shared ports. It is encoded as Instance (8 bytes), Number (2), and Confirm (1).
type Port struct {
	Instance uint64 // distinguishes nodes that advertise the same address; unguessable without the gossip key
	Number   uint16 // the advertised port, regardless of any port mapping
	Confirm  bool   // asks the node to send Accepted or NotShared first
}

const PortSize = 11

// These are the answers to a Port or a ConnectRequest.
const (
	Accepted  = 1
	NotShared = 2
	NoRoute   = 3 // the relay cannot reach the instance
	HomeBusy  = 4 // the relay refuses the request
	Through   = 5 // followed by the relay's short name (sized and encrypted; empty for a proxy), and then another answer
	Meets     = 6 // see Introduction
	RelayFull = 7 // the relay has reached its connection limit
	RelayOff  = 8 // relaying is disabled on the node
)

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
