package wirefmt

import (
	"encoding/binary"
	"errors"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/protocol/scan"
)

// HeadersOverhead is the maximum number of bytes that headers add to an envelope, in addition to EnvelopeOverhead.
const HeadersOverhead = 4 + 3*codec.MaxHeaders + codec.MaxHeaderBytes

const headersVersion = 4

// HeadersSize returns the size of the header block for h.
func HeadersSize(h codec.Headers) int { return 2 + len(friend.Copy(h).Entries) }

// AppendHeaders appends the header block, see [Version], to dst.
func AppendHeaders(dst []byte, h codec.Headers) []byte {
	entries := friend.Copy(h).Entries
	return append(binary.BigEndian.AppendUint16(dst, uint16(len(entries))), entries...)
}

// CutHeaders decodes the header block at the start of b, and returns the remaining bytes. Errors have the type
// [*scan.FormatError].
func CutHeaders(b []byte) (h codec.Headers, rest []byte, err error) {
	r := reader{Input: b, What: "headers"}
	h = r.headers()
	return h, r.Input, r.Err
}

func (r *reader) headers() codec.Headers {
	h, err := friend.Copy(codec.Headers{}).Parse(string(r.Bytes(r.Uint(2))))
	r.Check("", err)
	return h
}

// headersPrefixSize returns the number of bytes that h adds to an envelope.
func headersPrefixSize(h codec.Headers) int {
	if h.IsZero() {
		return 0
	}
	return 2 + HeadersSize(h)
}

func hasHeaders(b []byte) bool { return len(b) >= 2 && b[0] == envelopeMagic && b[1] == headersVersion }

func parseWithHeaders(b []byte, maxBody int) (Envelope, error) {
	h, rest, err := CutHeaders(b[2:])
	if err != nil {
		return Envelope{}, err
	}
	if h.IsZero() || len(rest) < 2 || rest[0] != envelopeMagic || rest[1] >= headersVersion {
		return Envelope{}, &scan.FormatError{What: "envelope", Field: "headers", Err: errors.New("none, or no envelope follows them")}
	}
	e, err := ParseEnvelope(rest, maxBody)
	if err == nil {
		e.Headers = h
	}
	return e, err
}
