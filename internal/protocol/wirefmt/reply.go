package wirefmt

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/protocol/scan"
)

// Reply answers a Send, Request or Ping.
type Reply struct {
	ID     codec.ID // the ID of the message being answered
	Status Status
	Text   string // human-readable, at most 4 KiB; Append truncates longer text on a rune boundary
	Body   []byte // nil when empty, after ParseReply

	// Room reports the member's capacity in reply to a [Job]. It is the number of jobs that the member would
	// currently admit, plus one. Zero means that the capacity is not reported; any other value requires
	// version 2.
	Room uint16
}

// Size returns the encoded size in bytes.
func (r *Reply) Size() int { return replyHeader + len(wireText(r.Text)) + len(r.Body) }

// Append appends the encoding to dst and returns the extended slice. It does not allocate if dst has capacity
// for Size more bytes and Text needs no sanitizing. On error, dst is returned unchanged.
//
// Text is sanitized for terminals and logs. Invalid UTF-8 and control characters other than tab and line feed
// are replaced with U+FFFD, and text longer than MaxText is truncated on a rune boundary.
//
// Errors: *LimitError for a body over MaxBody, ErrStatus.
func (r *Reply) Append(dst []byte) ([]byte, error) {
	b, err := r.appendHead(dst, len(r.Body))
	if err != nil {
		return dst, err
	}
	return append(b, r.Body...), nil
}

// AppendHead is like Append but omits the trailing body, which avoids copying it. The head followed by the
// body forms the reply.
func (r *Reply) AppendHead(dst []byte) ([]byte, error) { return r.appendHead(dst, 0) }

func (r *Reply) appendHead(dst []byte, n int) ([]byte, error) {
	if err := r.checkStatus(); err != nil {
		return dst, err
	}
	if len(r.Body) > MaxBody {
		return dst, &codec.LimitError{What: "body", Size: len(r.Body), Limit: MaxBody}
	}
	text := wireText(r.Text)
	b := slices.Grow(dst, replyHeader+len(text)+n)
	version := byte(Version)
	if r.Room != 0 {
		version = roomVersion
	}
	b = append(b, replyMagic, version, byte(r.Status), 0)
	b = append(b, r.ID[:]...)
	b = binary.BigEndian.AppendUint16(b, uint16(len(text)))
	b = binary.BigEndian.AppendUint16(b, r.Room)
	b = binary.BigEndian.AppendUint32(b, uint32(len(r.Body)))
	return append(b, text...), nil
}

// ParseReply decodes b. Body aliases b and has no spare capacity. maxBody is the maximum accepted body size in
// bytes, and is capped at MaxBody.
//
// Errors: ErrNotReply if b is in another format, *VersionError, *LimitError for a body over the limit, and
// otherwise a *FormatError. The FormatError wraps ErrTruncated, ErrTrailing, ErrStatus, ErrFlags or a
// *LimitError for the text, or reports that the text contains characters that Append would have replaced.
func ParseReply(b []byte, maxBody int) (Reply, error) {
	hasRoom := len(b) >= replyHeader && b[0] == replyMagic && b[1] == roomVersion && b[22]|b[23] != 0
	if !hasRoom {
		if err := checkPreamble(b, replyMagic, "reply", ErrNotReply); err != nil {
			return Reply{}, err
		}
	}
	if len(b) < replyHeader {
		return Reply{}, checkLength("reply", len(b), replyHeader)
	}
	r := Reply{Status: Status(b[2]), ID: codec.ID(b[4:20])}
	text, body := uint64(binary.BigEndian.Uint16(b[20:])), binary.BigEndian.Uint32(b[24:])
	in := reader{Input: b[replyHeader:], What: "reply", Err: r.checkStatus()}
	in.Flags("flags", uint64(b[3]), 0)
	if r.Room = binary.BigEndian.Uint16(b[22:]); !hasRoom {
		in.Flags("reserved bytes", uint64(r.Room), 0)
	}
	if text <= MaxText { // in.text reports an oversized text, and that error takes precedence
		in.Err = cmp.Or(in.Err, checkBody(body, maxBody), checkLength("reply", len(b), replyHeader+text+uint64(body)))
	}
	r.Text, r.Body = in.text(text), in.Rest()
	return parsed(&in, r)
}

var errText = errors.New("not UTF-8, or with control characters other than tab and line feed")

func (r *Reply) checkStatus() error {
	if r.Status.known() {
		return nil
	}
	return &scan.FormatError{What: "reply", Field: "status",
		Err: fmt.Errorf("%w %d, known are 0 to %d", scan.ErrStatus, uint8(r.Status), uint8(StatusForbidden))}
}

// wireText sanitizes s and truncates it to MaxText. It allocates only if s has invalid characters.
func wireText(s string) string {
	s = truncate(s, MaxText)
	if isCleanText(s) {
		return s
	}
	return truncate(strings.Map(func(c rune) rune {
		if isForbiddenRune(c) {
			return utf8.RuneError
		}
		return c // Map passes RuneError for invalid UTF-8
	}, s), MaxText)
}

func truncate(s string, n int) string {
	if len(s) <= n {
		return s
	}
	// A rune has at most four bytes, so valid UTF-8 has a rune boundary within three bytes of n.
	for i := n; i > n-utf8.UTFMax; i-- {
		if utf8.RuneStart(s[i]) {
			return s[:i]
		}
	}
	return s[:n]
}

func isForbiddenRune(c rune) bool { return unicode.IsControl(c) && c != '\t' && c != '\n' }

func isCleanText(s string) bool {
	return utf8.ValidString(s) && !strings.ContainsFunc(s, isForbiddenRune)
}
