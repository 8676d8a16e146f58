package frame

import (
	"encoding/base64"
	"slices"
	"unicode/utf8"

	"github.com/parley-mesh/parley/internal/control/api"
)

// pieceBytes is the maximum number of body bytes in one piece. Base64 needs a multiple of three.
const pieceBytes = 12 << 10

// Pieces encodes a frame incrementally, so that one body can be sent to many clients without a copy for each. The
// body must not change until the last piece is taken.
type Pieces struct {
	head, body []byte // the parts that remain to be encoded
	tail       string // empty after the last piece
	encoding   bodyEncoding
}

type bodyEncoding int

const (
	asRaw bodyEncoding = iota
	asText
	asBase64
)

func MessagePieces(ref Ref, seq uint64, m *api.Message, raw bool) Pieces {
	return newPieces(beginMessage(nil, ref, seq, m, raw), m.Body, raw, "}}\n")
}

func ReplyPieces(ref Ref, member string, reply []byte, raw bool) Pieces {
	return newPieces(beginHandled(nil, ref, member), reply, raw, "}\n")
}

// newPieces returns the Pieces of a frame that starts with head and carries body. closing terminates the line if the
// body is inline.
func newPieces(head, body []byte, raw bool, closing string) Pieces {
	switch {
	case raw:
		return Pieces{end(appendSize(head, body)), body, "\n", asRaw}
	case utf8.Valid(body):
		return Pieces{append(head, `,"body":"`...), body, `"` + closing, asText}
	}
	return Pieces{append(head, `,"body_base64":"`...), body, `"` + closing, asBase64}
}

func (p *Pieces) HasStarted() bool { return p.head == nil }

func (p *Pieces) HasFinished() bool { return p.tail == "" }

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
		b = slices.Delete(quoted[:len(quoted)-1], len(b), len(b)+1) // strip both quotes
	}
	p.head, p.body = nil, p.body[n:]
	if len(p.body) == 0 {
		b = append(b, p.tail...)
		p.tail = ""
	}
	return b
}
