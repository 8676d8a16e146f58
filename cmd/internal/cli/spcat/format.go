package spcat

import (
	"encoding/base64"
	"encoding/binary"
	"fmt"
	"time"
	"unicode/utf8"
)

type Format string

// All formats except Line and JSON match nngcat byte for byte. ASCII and Raw add no separator between bodies.
const (
	Line    Format = "line"    // unchanged, followed by a newline
	No      Format = "no"      // not at all
	Raw     Format = "raw"     // unchanged
	ASCII   Format = "ascii"   // bytes that are not printable ASCII as dots
	Quoted  Format = "quoted"  // in quotes, with escapes as in C, one line each
	Hex     Format = "hex"     // in quotes, each byte as \xhh, one line each
	Msgpack Format = "msgpack" // as MessagePack's bin: a length, then the bytes
	JSON    Format = "json"    // a Record, one line each
)

func ParseFormat(s string) (Format, error) {
	switch f := Format(s); f {
	case Line, No, Raw, ASCII, Quoted, Hex, Msgpack, JSON:
		return f, nil
	}
	return "", fmt.Errorf("unknown format %q; use line, no, raw, ascii, quoted, hex, msgpack or json", s)
}

const hexDigits = "0123456789abcdef"

func printable(c byte) bool { return ' ' <= c && c <= '~' }

// Append appends the formatted body to dst. It does not support JSON, which needs the whole message and is handled by
// Printer.
func (f Format) Append(dst, body []byte) []byte {
	switch f {
	case Line:
		return append(append(dst, body...), '\n')
	case Raw:
		return append(dst, body...)
	case ASCII:
		for _, c := range body {
			if !printable(c) {
				c = '.'
			}
			dst = append(dst, c)
		}
	case Quoted:
		dst = append(dst, '"')
		for _, c := range body {
			switch {
			case c == '\n':
				dst = append(dst, '\\', 'n')
			case c == '\r':
				dst = append(dst, '\\', 'r')
			case c == '\t':
				dst = append(dst, '\\', 't')
			case c == '"', c == '\\':
				dst = append(dst, '\\', c)
			case printable(c):
				dst = append(dst, c)
			default:
				dst = append(dst, '\\', 'x', hexDigits[c>>4], hexDigits[c&15])
			}
		}
		dst = append(dst, '"', '\n')
	case Hex:
		dst = append(dst, '"')
		for _, c := range body {
			dst = append(dst, '\\', 'x', hexDigits[c>>4], hexDigits[c&15])
		}
		dst = append(dst, '"', '\n')
	case Msgpack:
		switch n := len(body); {
		case n < 1<<8:
			dst = append(dst, 0xc4, byte(n))
		case n < 1<<16:
			dst = binary.BigEndian.AppendUint16(append(dst, 0xc5), uint16(n))
		default:
			dst = binary.BigEndian.AppendUint32(append(dst, 0xc6), uint32(n))
		}
		dst = append(dst, body...)
	}
	return dst
}

// Record is a message in JSON.
type Record struct {
	Time   time.Time `json:"time"`
	Kind   string    `json:"kind"`           // the receiving role
	From   string    `json:"from"`           // the peer's address
	Node   string    `json:"node,omitempty"` // the node that provides the name, if --dial was given a name
	Peer   string    `json:"peer,omitempty"` // the peer's authenticated name
	Size   int       `json:"size"`
	Body   *string   `json:"body,omitempty"`
	Base64 *string   `json:"body_base64,omitempty"` // replaces Body if that is not UTF-8
}

func newRecord(kind string, m Message) Record {
	r := Record{Time: m.Time, Kind: kind, From: m.From, Node: m.Node, Peer: m.Peer, Size: len(m.Body)}
	var text string
	if utf8.Valid(m.Body) {
		text = string(m.Body)
		r.Body = &text
	} else {
		text = base64.StdEncoding.EncodeToString(m.Body)
		r.Base64 = &text
	}
	return r
}
