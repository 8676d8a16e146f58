package wirefmt

import (
	"fmt"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/protocol/scan"
)

// A reader adds the fields of Parley's formats to a scan.Reader.
type reader struct{ scan.Reader }

func newReader(what string, b []byte) reader {
	r := reader{Input: b, What: what}
	r.version(r.Uint(1))
	return r
}

func parsed[T any](r *reader, v T) (zero T, _ error) {
	if err := r.End(); err != nil {
		return zero, err
	}
	return v, nil
}

func (r *reader) version(v uint64) {
	if v != Version && r.Err == nil {
		r.Input, r.Err = nil, &VersionError{What: r.What, Version: v}
	}
}

func (r *reader) text(n uint64) string {
	if n > MaxText {
		r.Check("text", &codec.LimitError{What: "text", Size: int(n), Limit: MaxText})
	}
	s := string(r.Bytes(n))
	if !isCleanText(s) {
		r.Check("text", errText)
	}
	return s
}

// url reads an endpoint of n bytes and validates it. It rejects the form ":PORT", which must be encoded as a number.
func (r *reader) url(n uint64, check func(string) error) string {
	endpoint := string(r.Bytes(n))
	if _, own := scan.OwnPort(endpoint); own {
		r.Check("", fmt.Errorf("%w: a port as a string", scan.ErrType))
	}
	r.Check("", check(endpoint))
	return endpoint
}

// validSPEndpoint is like ValidEndpoint, but accepts only the SP forms, which are the ones that metadata can hold.
func validSPEndpoint(s string) error {
	if err := codec.ValidEndpoint(s); err != nil || (codec.Endpoint{URL: s}).IsSP() {
		return err
	}
	return &codec.NameError{What: "endpoint", Value: s, Reason: "cannot be sent in metadata", Allowed: `":PORT", "tcp://IP:PORT" or "tls+tcp://IP:PORT"`}
}
