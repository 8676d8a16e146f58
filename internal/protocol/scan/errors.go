package scan

import (
	"errors"
	"fmt"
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
