// Package wire implements the SP wire format: protocol numbers, the handshake header, message headers, and the
// related errors.
package wire

import (
	"encoding/binary"
	"fmt"
	"io"
)

var (
	Req        = Protocol{Self: 0x30, Peer: 0x31, SelfName: "req", PeerName: "rep"}
	Rep        = Protocol{Self: 0x31, Peer: 0x30, SelfName: "rep", PeerName: "req"}
	Surveyor   = Protocol{Self: 0x62, Peer: 0x63, SelfName: "surveyor", PeerName: "respondent"}
	Respondent = Protocol{Self: 0x63, Peer: 0x62, SelfName: "respondent", PeerName: "surveyor"}
	Pub        = Protocol{Self: 0x20, Peer: 0x21, SelfName: "pub", PeerName: "sub"}
	Sub        = Protocol{Self: 0x21, Peer: 0x20, SelfName: "sub", PeerName: "pub"}
	Pair       = Protocol{Self: 0x10, Peer: 0x10, SelfName: "pair", PeerName: "pair"}
	Pair1      = Protocol{Self: 0x11, Peer: 0x11, SelfName: "pair1", PeerName: "pair1"}
	Bus        = Protocol{Self: 0x70, Peer: 0x70, SelfName: "bus", PeerName: "bus"}
	Star       = Protocol{Self: 0x640, Peer: 0x640, SelfName: "star", PeerName: "star"}
	Push       = Protocol{Self: 0x50, Peer: 0x51, SelfName: "push", PeerName: "pull"}
	Pull       = Protocol{Self: 0x51, Peer: 0x50, SelfName: "pull", PeerName: "push"}
)

// A Protocol identifies the two sides of an SP pattern. It is convertible to and from mangos.ProtocolInfo.
type Protocol struct {
	Self, Peer         uint16
	SelfName, PeerName string
}

// HeaderSize is the size of the handshake header that both sides of an SP connection send first. It consists of a
// zero byte, 'S', 'P', the version 0, the sender's protocol (16 bits), and 16 zero bits.
const HeaderSize = 8

func Header(protocol uint16) (b [HeaderSize]byte) {
	b[1], b[2] = 'S', 'P'
	binary.BigEndian.PutUint16(b[4:], protocol)
	return b
}

func WriteHeader(c io.Writer, info Protocol) error {
	b := Header(info.Self)
	if _, err := c.Write(b[:]); err != nil {
		return HandshakeError(err)
	}
	return nil
}

// ReadHeader reads and checks the peer's handshake header, and nothing beyond it.
func ReadHeader(c io.Reader, info Protocol) error {
	var b [HeaderSize]byte
	if n, err := io.ReadFull(c, b[:]); err != nil {
		if IsTLS(b[:n]) { // a TLS alert is shorter than a header
			return errSpeaksTLS
		}
		return HandshakeError(err)
	}
	if b == Header(protocolRefusal) {
		return readRefusal(c)
	}
	return checkHeader(b, info)
}

var errSpeaksTLS = fmt.Errorf("%w: the peer speaks TLS (use tls+tcp)", ErrHandshake)

func IsTLS(b []byte) bool { return len(b) > 2 && (b[0] == 0x15 || b[0] == 0x16) && b[1] == 3 }

func checkHeader(b [HeaderSize]byte, info Protocol) error {
	if IsTLS(b[:]) {
		return errSpeaksTLS
	}
	if b[0] != 0 || b[1] != 'S' || b[2] != 'P' || b[6] != 0 || b[7] != 0 {
		return fmt.Errorf("%w: the peer does not speak SP (it began with % x)", ErrHandshake, b)
	}
	if b[3] != 0 {
		return fmt.Errorf("%w: the peer speaks SP version %d, we speak 0", ErrHandshake, b[3])
	}
	if p := binary.BigEndian.Uint16(b[4:]); p != info.Peer {
		return fmt.Errorf("%w: the peer speaks protocol %#x, wanted %#x (%s)", ErrHandshake, p, info.Peer, info.PeerName)
	}
	return nil
}

// LengthSize is the size of the big-endian length before each message.
const LengthSize = 8

// Requests and replies start with a header of 32-bit words. It has one pipe ID for each device that forwarded the
// request, followed by the request's ID, which has its highest bit set. A reply carries the same words back.
const (
	WordSize = 4
	MaxHops  = 8 // maximum number of words; more indicate a routing loop
	IDBit    = 0x80
)

// SplitRequest splits a request into its header and body. The header is nil if it has more than MaxHops words.
func SplitRequest(frame []byte) (header, body []byte, err error) {
	for n := WordSize; n <= MaxHops*WordSize; n += WordSize {
		if len(frame) < n {
			return nil, nil, fmt.Errorf("%w: a request of %d bytes without an id", ErrMalformed, len(frame))
		}
		if frame[n-WordSize]&IDBit != 0 {
			return frame[:n:n], frame[n:], nil
		}
	}
	return nil, nil, nil
}

// SplitHops splits a STAR or PAIR v1 message into its hop count and body. The hop count is encoded as three zero
// bytes and the number.
func SplitHops(frame []byte) (hops int, body []byte, err error) {
	if len(frame) < WordSize || frame[0] != 0 || frame[1] != 0 || frame[2] != 0 {
		return 0, nil, fmt.Errorf("%w: %d bytes without a hop count", ErrMalformed, len(frame))
	}
	return int(frame[WordSize-1]), frame[WordSize:], nil
}
