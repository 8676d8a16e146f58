package frame

import (
	"encoding/base64"
	"slices"
	"unicode/utf8"

	"github.com/parley-mesh/parley/internal/control/api"
)

// pieceBytes is how much of a body one piece has at most. Base64 needs a multiple of three.
const pieceBytes = 12 << 10

// Pieces encodes a frame bit by bit, so that many clients can be sent one body without a copy for each.
// The body must not change meanwhile.
type Pieces struct {
	head, body []byte // what is left of them
	tail       string // empty after the last piece
	encoding   bodyEncoding
}

type bodyEncoding int

const (
	asRaw bodyEncoding = iota
	asText
	asBase64
)

// MessagePieces is [AppendMessage] in pieces.
func MessagePieces(ref Ref, seq uint64, m *api.Message, raw bool) Pieces {
	return newPieces(beginMessage(nil, ref, seq, m, raw), m.Body, raw, "}}\n")
}

// ReplyPieces is [AppendReply] in pieces.
func ReplyPieces(ref Ref, member string, reply []byte, raw bool) Pieces {
	return newPieces(beginHandled(nil, ref, member), reply, raw, "}\n")
}

// newPieces completes head for body. closing ends a line that contains the body.
func newPieces(head, body []byte, raw bool, closing string) Pieces {
	switch {
	case raw:
		return Pieces{end(appendSize(head, body)), body, "\n", asRaw}
	case utf8.Valid(body):
		return Pieces{append(head, `,"body":"`...), body, `"` + closing, asText}
	}
	return Pieces{append(head, `,"body_base64":"`...), body, `"` + closing, asBase64}
}

// HasStarted reports whether the first piece was taken.
func (p *Pieces) HasStarted() bool { return p.head == nil }

// HasFinished reports whether the last piece was taken.
func (p *Pieces) HasFinished() bool { return p.tail == "" }

// AppendNext appends the next piece.
func (p *Pieces) AppendNext(b []byte) []byte {
	b = append(b, p.head...)
	n := min(len(p.body), pieceBytes)
	switch p.encoding {
	case asRaw:
		b = append(b, p.body[:n]...)
	case asBase64:
		b = base64.StdEncoding.AppendEncode(b, p.body[:n])
	case asText:
		for n < len(p.body) && !utf8.RuneStart(p.body[n]) {
			n--
		}
		quoted := appendString(b, string(p.body[:n]))
		b = slices.Delete(quoted[:len(quoted)-1], len(b), len(b)+1) // both quotes
	}
	p.head, p.body = nil, p.body[n:]
	if len(p.body) == 0 {
		b = append(b, p.tail...)
		p.tail = ""
	}
	return b
}
