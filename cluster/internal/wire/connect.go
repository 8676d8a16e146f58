package wire

import (
	"crypto/rand"
	"crypto/sha256"
	"encoding/binary"
	"time"
)

// Token pairs a connection with the request that has asked for it.
type Token [16]byte

// NewToken returns an unpredictable Token.
func NewToken() (t Token) {
	_, _ = rand.Read(t[:]) // never fails
	return t
}

// Proof returns the body of the PreambleToken that answers t. It is a hash, so whoever asks for a connection
// cannot choose a byte of what is written to it.
func (t Token) Proof() Token {
	sum := sha256.Sum256(t[:])
	return Token(sum[:len(t)])
}

func (r *reader) token() (t Token) {
	copy(t[:], r.bytes(uint64(len(t))))
	return t
}

// ConnectRequest asks a leaf to connect: the leaf's short name, a Port, the short names of From and Meet, token, time
// in Unix milliseconds (8), and a sized seal. It names no address. The leaf dials the one in Meet's signed record.
//
// A byte of Wishes may follow. A ConnectRequest whose Meet equals its Leaf names a member instead, and asks whichever
// node gets it for a connection there.
type ConnectRequest struct {
	Leaf  string
	Port  Port   // number 0 is gossip
	From  string // the caller, which has sealed the connect request
	Meet  string // the caller if it can be dialed, else the home that splices
	Token Token
	Time  time.Time
	Seal  []byte // over Signed

	// Flags are not sealed, since a home clears those that it does not grant. One of an earlier release clears all.
	Flags byte
}

// The bits of ConnectRequest.Flags.
const (
	FlagDetails   = 1 << iota // the caller knows the answers from Through on
	FlagHolePunch             // see Introduction
)

// Signed returns the bytes in front of the seal.
func (c ConnectRequest) Signed() []byte {
	b := c.Port.Append(appendShort(nil, c.Leaf))
	b = append(appendShort(appendShort(b, c.From), c.Meet), c.Token[:]...)
	return binary.BigEndian.AppendUint64(b, uint64(c.Time.UnixMilli()))
}

// Append appends the encoding of c.
func (c ConnectRequest) Append(b []byte) []byte {
	b = append(append(b, c.Signed()...), Sized(c.Seal)...)
	if c.Flags != 0 {
		b = append(b, c.Flags)
	}
	return b
}

// ParseConnectRequest decodes a ConnectRequest. The result aliases b.
func ParseConnectRequest(b []byte) (ConnectRequest, error) {
	r := &reader{b: b}
	request := ConnectRequest{
		Leaf: r.name(), Port: r.port(), From: r.name(), Meet: r.name(),
		Token: r.token(), Time: time.UnixMilli(int64(r.number(8))), Seal: r.sized(2),
	}
	if len(r.b) > 0 {
		request.Flags = r.b[0]
	}
	return result(r, request)
}
