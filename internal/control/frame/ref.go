package frame

import (
	"fmt"
	"strconv"
)

const (
	maxRefText   = 128     // bytes
	maxRefNumber = 1 << 53 // larger integers are not exact in JavaScript
)

var errRef = mustBe(fmt.Sprintf("an integer from 0 to 2^53, or a string of up to %d bytes", maxRefText))

// Ref is a client's identifier for a call or listener: a number or a string. Refs are comparable, and the zero value
// means no ref.
type Ref struct {
	next uint64 // the number plus one; 0 if the ref is not a number
	text string
}

// NumberRef returns the Ref for n, which must be at most 2^53.
func NumberRef(n uint64) Ref { return Ref{next: n + 1} }

func TextRef(text string) Ref { return Ref{text: text} }

func (r Ref) Number() (n uint64, ok bool) { return r.next - 1, r.next != 0 }

func (r Ref) IsZero() bool { return r.next == 0 && r.text == "" }

func (r Ref) String() string { return string(r.append(nil)) }

func (r Ref) append(b []byte) []byte {
	if n, ok := r.Number(); ok {
		return strconv.AppendUint(b, n, 10)
	}
	return appendString(b, r.text)
}

func (r Ref) MarshalJSON() ([]byte, error) { return r.append(nil), nil }

func (r *Ref) UnmarshalJSON(data []byte) error {
	var n number
	var s text
	switch {
	case string(data) == "null":
	case data[0] != '"' && n.UnmarshalJSON(data) == nil && n <= maxRefNumber:
		*r = NumberRef(uint64(n))
	case s.UnmarshalJSON(data) == nil && len(s) <= maxRefText:
		*r = TextRef(string(s))
	default:
		return errRef
	}
	return nil
}
