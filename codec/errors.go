package codec

import (
	"cmp"
	"errors"
	"fmt"
	"strconv"
)

// These errors mean that the input is not in a Parley format. It most likely comes from a program that speaks
// plain SP.
var (
	ErrNotEnvelope = errors.New("not a Parley envelope")
	ErrNotReply    = errors.New("not a Parley reply")
)

// Reasons wrapped by a [*FormatError], for use with errors.Is.
var (
	ErrTruncated = errors.New("truncated")      // shorter than its length fields specify
	ErrTrailing  = errors.New("trailing bytes") // longer than its length fields specify
	ErrKind      = errors.New("unknown kind")
	ErrStatus    = errors.New("unknown status")
	ErrFlags     = errors.New("unknown flags")
	ErrDuplicate = errors.New("duplicate key")
	ErrType      = errors.New("wrong type") // a msgpack element has an unexpected type
)

// FormatError reports input that violates its format, or a value that the format cannot represent.
type FormatError struct {
	What  string // the format, such as "envelope" or "metadata"
	Field string // such as "kind" or "from"; may be empty
	Err   error  // the reason: wraps one of the sentinels, a *NameError or a *LimitError
}

func (e *FormatError) Error() string {
	if e.Field == "" {
		return fmt.Sprintf("malformed %s: %v", e.What, e.Err)
	}
	return fmt.Sprintf("malformed %s: %s: %v", e.What, e.Field, e.Err)
}

func (e *FormatError) Unwrap() error { return e.Err }

// VersionError reports a format version that this release does not read.
type VersionError struct {
	What    string // the format, such as "envelope" or "metadata"
	Version uint64 // the version found
}

func (e *VersionError) Error() string {
	reads := fmt.Sprintf("version %d only", Version)
	switch e.What {
	case "envelope":
		reads = fmt.Sprintf("versions %d to %d", Version, headersVersion)
	case "reply":
		reads = fmt.Sprintf("versions %d and %d", Version, roomVersion)
	case "outbox batch":
		reads = fmt.Sprintf("versions %d and %d", Version, streamedVersion)
	}
	return fmt.Sprintf("%s has format version %d, this release reads %s", e.What, e.Version, reads)
}

// LimitError reports a size that exceeds its limit.
type LimitError struct {
	What  string // "body", "topic", "metadata", ...
	Unit  string // the unit of Size and Limit; "" means bytes
	Size  int
	Limit int
}

func (e *LimitError) Error() string {
	unit := cmp.Or(e.Unit, "bytes")
	return fmt.Sprintf("%s is %d %s, the limit is %d %s", e.What, e.Size, unit, e.Limit, unit)
}

// NameError reports an invalid name, topic, tag or endpoint, and what is allowed.
// It wraps a *LimitError if the value is too long.
type NameError struct {
	What    string // such as "node name", "service name", "topic", "tag key", "tag value" or "endpoint"
	Value   string // as given; credentials in an endpoint are masked, and an invalid header name is omitted
	Reason  string // what is wrong with it
	Allowed string // a description of the valid values

	limit     int  // the length limit in bytes; 0 if the value is not too long
	isOmitted bool // the value may be a secret
}

func (e *NameError) Error() string {
	if e.isOmitted {
		return fmt.Sprintf("%s %s; allowed: %s", e.What, e.Reason, e.Allowed)
	}
	return fmt.Sprintf("%s %s %s; allowed: %s", e.What, quote(e.Value), e.Reason, e.Allowed)
}

func (e *NameError) Unwrap() error {
	if e.limit == 0 {
		return nil
	}
	return &LimitError{What: e.What, Size: len(e.Value), Limit: e.limit}
}

// quote quotes and truncates untrusted text so that it is safe to log.
func quote(s string) string {
	const most = 64
	if len(s) > most {
		return strconv.QuoteToASCII(s[:most]) + "…"
	}
	return strconv.QuoteToASCII(s)
}

func checkLength(what string, have int, want uint64) error {
	switch {
	case uint64(have) < want:
		return &FormatError{What: what, Err: fmt.Errorf("%w: %d bytes of %d", ErrTruncated, have, want)}
	case uint64(have) > want:
		return &FormatError{What: what, Err: fmt.Errorf("%w: %d bytes, but its length fields add up to %d", ErrTrailing, have, want)}
	}
	return nil
}
