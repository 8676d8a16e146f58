package codec

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"iter"
	"maps"
	"slices"
	"strings"
	"unicode"

	"github.com/parley-mesh/parley/internal/protocol/scan"
	"github.com/parley-mesh/parley/internal/protocol/valid"
)

// Limits of [Headers].
const (
	MaxHeaders     = 16      // the maximum number of headers in a message
	maxHeaderName  = 63      // the maximum size of a name, in bytes
	MaxHeaderBytes = 8 << 10 // the maximum total size of all names and values, in bytes
)

// Headers are name-value pairs that are sent alongside a message body, such as a W3C traceparent. Headers
// values are comparable, and modifying one never affects its copies. The zero value is empty.
//
// *Headers implements OpenTelemetry's TextMapCarrier.
type Headers struct {
	headersFriend
}

// NewHeaders builds headers from alternating names and values.
//
// A name consists of ASCII letters, digits, '-', '_' and '.', and is stored in lowercase. A value is UTF-8 without
// control characters. NewHeaders returns a [*NameError] for an invalid name or value, and a [*LimitError] if the
// headers are too large. It also fails if a name is repeated or has no value, or if there are more than
// [MaxHeaders]. Errors never contain a value or an invalid name, which may be a secret.
func NewHeaders(pairs ...string) (Headers, error) {
	if len(pairs)%2 != 0 {
		return Headers{}, fmt.Errorf("header %d has no value; pass names and values in pairs", len(pairs)/2+1)
	}
	if n := len(pairs) / 2; n > MaxHeaders {
		return Headers{}, fmt.Errorf("%d headers, at most %d are allowed", n, MaxHeaders)
	}
	sorted, size := make([]header, 0, MaxHeaders), 0
	for i := 0; i < len(pairs); i += 2 {
		if err := validHeader(i/2+1, pairs[i], pairs[i+1]); err != nil {
			return Headers{}, err
		}
		h := header{strings.ToLower(pairs[i]), pairs[i+1]}
		place, repeated := slices.BinarySearchFunc(sorted, h, header.compare)
		if repeated {
			return Headers{}, fmt.Errorf("header %q is given twice", h.name)
		}
		sorted = slices.Insert(sorted, place, h)
		size += len(h.name) + len(h.value)
	}
	if size > MaxHeaderBytes {
		return Headers{}, &LimitError{What: "the size of the headers", Size: size, Limit: MaxHeaderBytes}
	}
	var b strings.Builder
	b.Grow(3*len(sorted) + size)
	for _, h := range sorted {
		b.Write([]byte{byte(len(h.name)), byte(len(h.value) >> 8), byte(len(h.value))})
		b.WriteString(h.name)
		b.WriteString(h.value)
	}
	var h Headers
	h.state().Entries = b.String()
	return h, nil
}

type header struct{ name, value string }

func (h header) compare(other header) int { return strings.Compare(h.name, other.name) }

// validHeader checks everything but the size of the value. position counts from 1.
func validHeader(position int, name, value string) error {
	if !isHeaderName(name) {
		return invalidHeaderName(fmt.Sprintf("the name of header %d", position))
	}
	err := valid.Text("the value of header", value, len(value), func(c rune) bool { return !unicode.IsControl(c) },
		"UTF-8 without control characters")
	if invalid, ok := err.(*NameError); ok {
		invalid.Value = name
	}
	return err
}

// invalidHeaderName omits the name, because it may be a token that was passed in the wrong place.
func invalidHeaderName(what string) error {
	return valid.Secret(what, "1 to 63 ASCII letters, digits, '-', '_' and '.'")
}

func isHeaderName(name string) bool {
	for _, c := range []byte(name) {
		isAllowed := 'a' <= c && c <= 'z' || 'A' <= c && c <= 'Z' || '0' <= c && c <= '9' || c == '-' || c == '_' || c == '.'
		if !isAllowed {
			return false
		}
	}
	return name != "" && len(name) <= maxHeaderName
}

func cutEntry(s string) (name, value, rest string, ok bool) {
	if len(s) < 3 {
		return "", "", "", false
	}
	mid := 3 + int(s[0])
	end := mid + int(s[1])<<8 + int(s[2])
	if end > len(s) {
		return "", "", "", false
	}
	return s[3:mid], s[mid:end], s[end:], true
}

// All yields the names and values, sorted by name.
func (h Headers) All() iter.Seq2[string, string] {
	return func(yield func(string, string) bool) {
		for name, value, rest, ok := cutEntry(h.state().Entries); ok && yield(name, value); {
			name, value, rest, ok = cutEntry(rest)
		}
	}
}

// Get returns the value of name, or "" if it is not set. The lookup is case-insensitive.
func (h Headers) Get(name string) string {
	for n, value := range h.All() {
		if strings.EqualFold(n, name) {
			return value
		}
	}
	return ""
}

// Set sets the value of name, replacing any existing value.
//
// A TextMapCarrier cannot return an error. If the result would violate the rules of [NewHeaders], Set keeps the
// existing headers, and every call that would carry h then fails with that error and sends nothing.
func (h *Headers) Set(name, value string) {
	pairs := []string{name, value}
	for other, value := range h.All() {
		if !strings.EqualFold(other, name) {
			pairs = append(pairs, other, value)
		}
	}
	changed, err := NewHeaders(pairs...)
	if err != nil {
		h.state().Rejected = fmt.Errorf("cannot set a header: %w", err)
		return
	}
	h.state().Entries = changed.state().Entries
}

// Keys returns the sorted names.
func (h Headers) Keys() []string {
	var names []string
	for name := range h.All() {
		names = append(names, name)
	}
	return names
}

// Map returns a copy of the headers.
func (h Headers) Map() map[string]string { return maps.Collect(h.All()) }

// IsZero reports whether there are no headers, and [Headers.Set] has rejected none.
func (h Headers) IsZero() bool { return h.state().Entries == "" && h.state().Rejected == nil }

// String formats the headers for logging.
func (h Headers) String() string { return fmt.Sprintf("%q", h.Map()) }

// MarshalJSON encodes the headers as an object.
func (h Headers) MarshalJSON() ([]byte, error) { return json.Marshal(h.Map()) }

// UnmarshalJSON decodes an object with string values, applying the rules of NewHeaders.
func (h *Headers) UnmarshalJSON(b []byte) (err error) {
	var values map[string]string
	if err := json.Unmarshal(b, &values); err != nil {
		return err
	}
	var pairs []string
	for name, value := range values {
		if !isHeaderName(name) {
			return invalidHeaderName("the name of a header") // a map has no positions
		}
		pairs = append(pairs, name, value)
	}
	*h, err = NewHeaders(pairs...)
	return err
}

var errHeaders = errors.New("too many, too large, or not sorted by lowercase name")

// checkEntries validates the wire encoding of headers.
func checkEntries(entries string) error {
	for last, n, size := "", 1, 0; entries != ""; n++ {
		name, value, rest, ok := cutEntry(entries)
		if !ok {
			return scan.ErrTruncated
		}
		size += len(name) + len(value)
		if n > MaxHeaders || size > MaxHeaderBytes || name <= last || name != strings.ToLower(name) {
			return errHeaders
		}
		if err := validHeader(n, name, value); err != nil {
			return err
		}
		entries, last = rest, name
	}
	return nil
}

type headersKey struct{}

// WithHeaders returns a copy of ctx that attaches h to messages sent with it, replacing any headers already in
// ctx.
func WithHeaders(ctx context.Context, h Headers) context.Context {
	return context.WithValue(ctx, headersKey{}, h)
}

// HeadersFrom returns the headers that WithHeaders stored in ctx.
func HeadersFrom(ctx context.Context) Headers {
	h, _ := ctx.Value(headersKey{}).(Headers)
	return h
}
