package wirefmt

import (
	"encoding/binary"
	"errors"
	"fmt"
	"strconv"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/protocol/scan"
	"github.com/parley-mesh/parley/internal/protocol/valid"
)

// Service is one service that a node offers. In a list of changes, an empty Endpoint means that the service
// was withdrawn.
type Service struct {
	Name     string // see ValidService
	Endpoint string // see ValidEndpoint
}

// ServiceQuery asks a node for the services that do not fit its metadata.
type ServiceQuery struct {
	Token        uint64 // a nonzero value that the answer echoes
	Owner        uint64 // the instance ID of the queried node
	Since        uint64 // the revision that the requester already has, or 0
	Stream       bool   // answer over a stream regardless of size, because packets appear to be getting lost
	From         string // the name of the requesting node
	FromInstance uint64
}

// ServiceAnswer lists the services that a node offers outside its metadata, either in full or as the changes
// since a revision.
type ServiceAnswer struct {
	Token    uint64    // the token from the query
	Owner    uint64    // the instance ID of the node that offers the services
	Base     uint64    // the revision to which the changes apply; 0: this is the whole set
	Revision uint64    // the revision after this answer is applied; never 0
	Total    int       // the number of services after this answer is applied
	Services []Service // the changed services, or all services if Base is 0; sorted by name
}

const (
	serviceAnswerHeader = 44
	minServiceEntry     = 1 + 1 + 2 // the size of the smallest entry, in bytes

	queryStream = 1 << 0
)

var (
	errRevision = errors.New("invalid revisions")
	errTotal    = errors.New("invalid total")
	errOrder    = errors.New("not in order")
	errMissing  = errors.New("no endpoint")
)

// Append appends the encoding to dst and returns the extended slice. On error, dst is returned unchanged.
// Errors: *NameError, *FormatError.
func (q *ServiceQuery) Append(dst []byte) ([]byte, error) {
	if field, err := q.check(); err != nil {
		return dst, &scan.FormatError{What: "service query", Field: field, Err: err}
	}
	dst = append(dst, Version, flagIf(q.Stream, queryStream), 0, 0)
	dst = append64(dst, q.Token, q.Owner, q.Since, q.FromInstance)
	dst = append(dst, byte(len(q.From)))
	return append(dst, q.From...), nil
}

func (q *ServiceQuery) check() (field string, err error) {
	switch {
	case q.Token == 0:
		return "token", errZero
	case q.Owner == 0:
		return "owner", errZero
	case q.FromInstance == 0:
		return "from", errZero
	}
	return "from", codec.ValidName(q.From)
}

// ParseServiceQuery decodes and validates untrusted input. The result does not alias b. Errors: *VersionError,
// *FormatError.
func ParseServiceQuery(b []byte) (q ServiceQuery, _ error) {
	r := newReader("service query", b)
	q.Stream = r.Flags("flags", r.Uint(1), queryStream) != 0
	r.Reserved(2)
	q.Token, q.Owner, q.Since, q.FromInstance = r.Uint(8), r.Uint(8), r.Uint(8), r.Uint(8)
	q.From = string(r.Bytes(r.Uint(1)))
	r.Check(q.check())
	return parsed(&r, q)
}

// AppendHead appends the encoding without the services. AppendServices encodes those separately, so that one
// encoding can be reused for many answers. On error, dst is returned unchanged. Errors: *FormatError,
// *LimitError.
func (a *ServiceAnswer) AppendHead(dst []byte) ([]byte, error) {
	if field, err := a.check(len(a.Services)); err != nil {
		return dst, &scan.FormatError{What: "service answer", Field: field, Err: err}
	}
	dst = append(dst, Version, 0, 0, 0)
	dst = append64(dst, a.Token, a.Owner, a.Base, a.Revision)
	dst = binary.BigEndian.AppendUint32(dst, uint32(a.Total))
	return binary.BigEndian.AppendUint32(dst, uint32(len(a.Services))), nil
}

func (a *ServiceAnswer) check(entries int) (field string, err error) {
	switch {
	case a.Token == 0:
		return "token", errZero
	case a.Owner == 0:
		return "owner", errZero
	case a.Revision == 0 || a.Base > a.Revision:
		return "revision", fmt.Errorf("%w: %d upon %d", errRevision, a.Revision, a.Base)
	case entries > MaxServices:
		return "services", &codec.LimitError{What: "set of services", Unit: "services", Size: entries, Limit: MaxServices}
	case a.Total < 0 || a.Total > MaxServices:
		return "total", &codec.LimitError{What: "set of services", Unit: "services", Size: a.Total, Limit: MaxServices}
	case a.Base == 0 && a.Total != entries:
		return "total", fmt.Errorf("%w: %d of %d services", errTotal, entries, a.Total)
	case a.Base == a.Revision && entries > 0:
		return "revision", fmt.Errorf("%w: %d changes within %d", errRevision, entries, a.Revision)
	}
	return "", nil
}

// AppendServices appends the encoding of the services. On error, dst is returned unchanged.
//
// Errors: *NameError; *FormatError if the services are not sorted, or if a service in a whole set has no
// endpoint; *LimitError if they exceed MaxServiceSet bytes.
func (a *ServiceAnswer) AppendServices(dst []byte) ([]byte, error) {
	b := dst
	for i, s := range a.Services {
		if err := valid.Service(s.Name); err != nil {
			return dst, err
		}
		if err := a.checkEntry(i); err != nil {
			return dst, &scan.FormatError{What: "service answer", Field: s.Name, Err: err}
		}
		b = append(append(b, byte(len(s.Name))), s.Name...)
		if port, own := scan.OwnPort(s.Endpoint); own {
			b = binary.BigEndian.AppendUint16(b, port)
		} else if s.Endpoint == "" || codec.ValidEndpoint(s.Endpoint) == nil {
			b = append(append(b, 0, 0, byte(len(s.Endpoint))), s.Endpoint...)
		} else {
			return dst, codec.ValidEndpoint(s.Endpoint)
		}
	}
	if size := len(b) - len(dst); size > MaxServiceSet {
		return dst, &codec.LimitError{What: "set of services", Size: size, Limit: MaxServiceSet}
	}
	return b, nil
}

// Append calls AppendHead and then AppendServices.
func (a *ServiceAnswer) Append(dst []byte) ([]byte, error) {
	b, err := a.AppendHead(dst)
	if err == nil {
		b, err = a.AppendServices(b)
	}
	if err != nil {
		return dst, err
	}
	return b, nil
}

// ServiceSize returns the bytes that a service counts towards MaxServiceSet. The endpoint must be valid.
func ServiceSize(name, endpoint string) int {
	if _, own := scan.OwnPort(endpoint); own {
		return minServiceEntry - 1 + len(name)
	}
	return minServiceEntry + len(name) + len(endpoint)
}

// ServiceAnswerToken returns the token of an answer without parsing the rest.
// ok is false if b is not an answer of this version.
func ServiceAnswerToken(b []byte) (token uint64, ok bool) {
	if len(b) < serviceAnswerHeader || b[0] != Version {
		return 0, false
	}
	return binary.BigEndian.Uint64(b[4:]), true
}

// ParseServiceAnswer decodes and validates untrusted input. The result does not alias b.
//
// Errors: *VersionError, and otherwise a *FormatError that identifies the field and wraps a reason such as
// ErrTruncated, ErrTrailing, ErrFlags, a *LimitError or a *NameError.
func ParseServiceAnswer(b []byte) (ServiceAnswer, error) {
	r := newReader("service answer", b)
	r.Reserved(3)
	a := ServiceAnswer{Token: r.Uint(8), Owner: r.Uint(8), Base: r.Uint(8), Revision: r.Uint(8), Total: int(min(r.Uint(4), MaxServices+1))}
	entries := r.Uint(4)
	r.Check(a.check(int(min(entries, MaxServices+1))))
	if r.Field = "services"; len(r.Input) > MaxServiceSet {
		r.Check("", &codec.LimitError{What: "set of services", Size: len(r.Input), Limit: MaxServiceSet})
	}
	if r.Has(entries, "entries", minServiceEntry) {
		a.Services = make([]Service, entries)
	}
	for i := 0; i < len(a.Services) && r.Err == nil; i++ {
		s := &a.Services[i]
		s.Name = string(r.Bytes(r.Uint(1)))
		r.Check("", valid.Service(s.Name))
		if port := r.Uint(2); port > 0 {
			s.Endpoint = ":" + strconv.FormatUint(port, 10)
		} else if n := r.Uint(1); n > 0 {
			s.Endpoint = r.url(n, codec.ValidEndpoint)
		}
		r.Check(s.Name, a.checkEntry(i))
	}
	return parsed(&r, a)
}

func (a *ServiceAnswer) checkEntry(i int) error {
	switch s := a.Services[i]; {
	case i > 0 && s.Name <= a.Services[i-1].Name:
		return fmt.Errorf("%w: %q after %q", errOrder, s.Name, a.Services[i-1].Name)
	case s.Endpoint == "" && a.Base == 0:
		return errMissing
	}
	return nil
}
