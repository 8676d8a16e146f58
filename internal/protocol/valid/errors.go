package valid

import (
	"cmp"
	"fmt"
	"strconv"
)

// LimitError is codec.LimitError.
type LimitError struct {
	What, Unit  string
	Size, Limit int
}

func (e *LimitError) Error() string {
	unit := cmp.Or(e.Unit, "bytes")
	return fmt.Sprintf("%s is %d %s, the limit is %d %s", e.What, e.Size, unit, e.Limit, unit)
}

// NameError is codec.NameError.
type NameError struct {
	What, Value, Reason, Allowed string

	limit     int  // the length limit in bytes; 0 if the value is not too long
	isOmitted bool // the value may be a secret
}

// Exceeds records that the value of e is longer than limit bytes, and returns e.
func Exceeds(e *NameError, limit int) *NameError {
	e.limit = limit
	return e
}

// Secret returns an error for a value that must not be shown.
func Secret(what, allowed string) *NameError {
	return &NameError{What: what, Reason: "is not valid", Allowed: allowed, isOmitted: true}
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
