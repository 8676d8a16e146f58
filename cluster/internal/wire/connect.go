package wire

import (
	"crypto/rand"
	"crypto/sha256"
	"encoding/binary"
	"time"
)

// Token matches a connection to the request that asked for it.
type Token [16]byte

func NewToken() (t Token) {
	_, _ = rand.Read(t[:]) // never fails
	return t
}

// Proof returns the body of the PreambleToken that answers t. It is a hash, so that the requester cannot choose the
// bytes that are written to the connection.
func (t Token) Proof() Token {
	sum := sha256.Sum256(t[:])
	return Token(sum[:len(t)])
}

func (r *reader) token() (t Token) {
	copy(t[:], r.bytes(uint64(len(t))))
	return t
}

// ConnectRequest asks a leaf to open a connection. It is encoded as the leaf's short name, a Port, the short names
// From and Meet, the token, the time in Unix milliseconds (8), and a sized seal. It contains no address, because the
// leaf dials the one in Meet's signed record.
//
// A Flags byte may follow. If Meet equals Leaf, the target is a member instead, and the request asks its receiver to
// relay a connection to that member.
type ConnectRequest struct {
	Leaf  string
	Port  Port   // port number 0 means gossip
	From  string // the caller, which signed the request
	Meet  string // the node to dial: the caller if it is reachable, and otherwise the relaying home
	Token Token
	Time  time.Time
	Seal  []byte // signature over Signed

	// Flags is not signed, because a home clears the flags that it does not grant.
	Flags byte
}

// These are the bits of ConnectRequest.Flags.
const (
	FlagDetails   = 1 << iota // always set, because a relay at commit 7218594 otherwise omits Through, RelayFull and RelayOff
	FlagHolePunch             // see Introduction
)

func (c ConnectRequest) Signed() []byte {
	b := c.Port.Append(appendShort(nil, c.Leaf))
	b = append(appendShort(appendShort(b, c.From), c.Meet), c.Token[:]...)
	return binary.BigEndian.AppendUint64(b, uint64(c.Time.UnixMilli()))
}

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
