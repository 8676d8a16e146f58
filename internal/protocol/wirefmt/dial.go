package wirefmt

import (
	"encoding/binary"
	"fmt"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/protocol/scan"
	"github.com/parley-mesh/parley/internal/protocol/valid"
)

// MaxDialFrame is the largest size of a DialRequest or DialAnswer, in bytes.
const MaxDialFrame = 32 + MaxText

// DialToken is a secret with which a node proves that it is the same party as on an earlier connection.
type DialToken = [16]byte

// DialRequest opens a connection to a listener; see [Version].
type DialRequest struct {
	Spliced  bool   // the connection is forwarded by a relay or a home
	Instance uint64 // the dialer's instance ID
	Token    DialToken
	From     string
	Listener string // empty if the dialer only wants to see the current certificate
	Group    string // the dialed group, including '@'; empty if the node was dialed by name
}

// Append appends the encoding to dst. The names must be valid.
func (d DialRequest) Append(dst []byte) []byte {
	var flags byte
	if d.Spliced {
		flags = 1
	}
	dst = binary.BigEndian.AppendUint64(append(dst, Version, flags), d.Instance)
	dst = append(dst, d.Token[:]...)
	for _, name := range []string{d.From, d.Listener, d.Group} {
		dst = append(append(dst, byte(len(name))), name...)
	}
	return dst
}

// ParseDialRequest decodes b. Errors: *VersionError, *FormatError.
func ParseDialRequest(b []byte) (DialRequest, error) {
	r := newReader("dial request", b)
	d := DialRequest{r.Flags("flags", r.Uint(1), 1) == 1, r.Uint(8), r.ID(), r.ShortText(), r.ShortText(), r.ShortText()}
	r.Check("from", codec.ValidName(d.From))
	if d.Listener != "" {
		r.Check("listener", valid.Listener(d.Listener))
	}
	if d.Group != "" {
		r.Check("group", valid.Group(d.Group))
	}
	return parsed(&r, d)
}

// DialStatus reports whether a connection was accepted.
type DialStatus uint8

// The values are used on the wire.
const (
	DialAccepted   DialStatus = iota
	DialNoListener            // the text lists the listeners that the dialer may use
	DialNotInGroup
	DialForbidden
	DialBusy // the text identifies the limit
	DialClosing
	DialMalformed // the text gives the reason
)

// DialAnswer answers a DialRequest; see [Version].
type DialAnswer struct {
	Status DialStatus
	Token  DialToken
	Text   string
}

// Append appends the encoding to dst. It truncates the text to MaxText.
func (a DialAnswer) Append(dst []byte) []byte {
	dst = append(append(dst, Version, byte(a.Status)), a.Token[:]...)
	return append(dst, wireText(a.Text)...)
}

// ParseDialAnswer decodes b. Errors: *VersionError, *FormatError.
func ParseDialAnswer(b []byte) (DialAnswer, error) {
	r := newReader("dial answer", b)
	a := DialAnswer{Status: DialStatus(r.Uint(1)), Token: r.ID()}
	a.Text = r.text(uint64(len(r.Input)))
	if a.Status > DialMalformed {
		r.Check("status", fmt.Errorf("%w %d", scan.ErrKind, a.Status))
	}
	return parsed(&r, a)
}
