package wirefmt

import (
	"errors"
	"fmt"

	"github.com/parley-mesh/parley/internal/protocol/scan"
)

// These errors mean that the input is not in a Parley format. It most likely comes from a program that speaks
// plain SP.
var (
	ErrNotEnvelope = errors.New("not a Parley envelope")
	ErrNotReply    = errors.New("not a Parley reply")
)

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

func checkLength(what string, have int, want uint64) error {
	switch {
	case uint64(have) < want:
		return &scan.FormatError{What: what, Err: fmt.Errorf("%w: %d bytes of %d", scan.ErrTruncated, have, want)}
	case uint64(have) > want:
		return &scan.FormatError{What: what, Err: fmt.Errorf("%w: %d bytes, but its length fields add up to %d", scan.ErrTrailing, have, want)}
	}
	return nil
}
