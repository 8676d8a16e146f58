package wirefmt

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"strconv"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/internal/protocol/scan"
	"github.com/parley-mesh/parley/internal/protocol/valid"
)

// Metadata is the information that a node gossips about itself.
//
// New fields are encoded as tags that begin with "parley/", because a reader rejects a longer array. Only
// the tag for Revision is reserved. A node that does not know a tag lists it as an ordinary one and may set it, so a
// value that cannot be parsed remains in Tags.
type Metadata struct {
	Name     string            // node name, see ValidName
	Instance uint64            // random for each run of the node, never 0
	Epoch    uint64            // increases with each instance of this name
	Leaving  bool              // set before a graceful leave
	Observer bool              // a short-lived client that does not count as a member
	Tags     map[string]string // see ValidTag; nil when empty, after ParseMetadata
	Services map[string]string // service name -> ":PORT" (host is the member's own) or a URL, see Endpoint.IsSP; nil when empty, after ParseMetadata
	Revision uint64            // the revision of the additional services, which a ServiceQuery fetches; 0: there are none
	Filter   ServiceFilter     // a Bloom filter of the additional services' names; omitted if Revision is 0 or Tags contains "parley/filter"

	Leaf bool       // the node cannot accept inbound connections
	Home bool       // the node is a home for leaves
	At   netip.Addr // the node's current address, if it differs from the address that the node started with

	// Also lists additional addresses of the node, with the same port. At most two are encoded, and none if Tags
	// contains "parley/also".
	Also []netip.Addr

	States ServiceFilter // a filter of the names of the node's shared states; empty if it has none
}

const revisionTag = "parley/services"

const (
	flagLeaving  = 1 << 0
	flagObserver = 1 << 1
	flagLeaf     = 1 << 2
	flagsKnown   = flagLeaving | flagObserver | flagLeaf
)

const metadataElements = 7

var errZero = errors.New("must not be 0")

// Append appends the encoding to dst and returns the extended slice. The encoding is msgpack with sorted keys,
// so equal values produce equal bytes. On error, dst is returned unchanged.
//
// Errors:
//   - *LimitError, with the size and the limit, if the encoding exceeds MaxMetadata
//   - *NameError for an invalid name, tag or endpoint, for the reserved tag "parley/services", or for a tag
//     that peers would interpret as Filter, Home, At, Also or States
//   - *FormatError if Instance is 0
func (m *Metadata) Append(dst []byte) ([]byte, error) {
	if err := codec.ValidName(m.Name); err != nil {
		return dst, err
	}
	if m.Instance == 0 {
		return dst, &scan.FormatError{What: "metadata", Field: "instance", Err: errZero}
	}
	tags := make(map[string]string, len(m.Tags)) // must not be nil, which would be encoded as a msgpack nil
	for key, value := range m.Tags {
		if err := codec.ValidTag(key, value); err != nil {
			return dst, err
		}
		if key == revisionTag {
			return dst, &codec.NameError{What: "tag key", Value: key, Reason: "is reserved", Allowed: "any other key"}
		}
		tags[key] = value
	}
	if m.Revision != 0 {
		if value := tags[filterTag]; parseFilter(value) != "" { // peers would treat the tag as a filter, and miss the services that it excludes
			return dst, &codec.NameError{What: "tag", Value: filterTag + "=" + value, Reason: "would be read as the filter of this node's services", Allowed: "any other key"}
		}
		tags[revisionTag] = fmt.Sprintf("%016x", m.Revision)
		if _, taken := tags[filterTag]; m.Filter != "" && !taken {
			tags[filterTag] = m.Filter.tagValue()
		}
	}
	if err := cmp.Or(m.putLocation(tags), m.putAlso(tags), m.putStates(tags)); err != nil {
		return dst, err
	}
	if size := len(tags[filterTag]); size > valid.MaxTagValue {
		return dst, &codec.LimitError{What: "service filter", Size: size, Limit: valid.MaxTagValue}
	}
	services := make(map[string]any, len(m.Services))
	for name, endpoint := range m.Services {
		if err := cmp.Or(valid.Service(name), validSPEndpoint(endpoint)); err != nil {
			return dst, err
		}
		if port, ok := scan.OwnPort(endpoint); ok {
			services[name] = port
		} else {
			services[name] = endpoint
		}
	}
	flags := flagIf(m.Leaving, flagLeaving) | flagIf(m.Observer, flagObserver) | flagIf(m.Leaf, flagLeaf)
	b, err := codec.Msgpack{}.Marshal([metadataElements]any{uint8(Version), flags, m.Name, m.Instance, m.Epoch, tags, services})
	if err != nil {
		return dst, &scan.FormatError{What: "metadata", Err: err}
	}
	if len(b) > MaxMetadata {
		return dst, &codec.LimitError{What: "metadata", Size: len(b), Limit: MaxMetadata}
	}
	markEpochSigned(b)
	return append(dst, b...), nil
}

// markEpochSigned changes the epoch in encoded metadata from a uint 64 to an int 64; see [Version].
func markEpochSigned(b []byte) {
	r := reader{Input: b}
	r.Msgpack("array", scan.MsgpackArray)
	r.Msgpack("version", scan.MsgpackUint)
	r.Msgpack("flags", scan.MsgpackUint)
	r.MsgpackString("name")
	r.Msgpack("instance", scan.MsgpackUint)
	if epoch := r.Input; epoch[0] == protocol.OutdatedEpochType && epoch[1] < 0x80 {
		epoch[0] = protocol.EpochType
	}
}

// ParseMetadata decodes and validates untrusted input. The result does not alias b.
//
// Errors: *LimitError if b exceeds MaxMetadata; *VersionError; and otherwise a *FormatError that identifies
// the field and wraps a reason such as ErrType, ErrTruncated, ErrTrailing, ErrFlags, ErrDuplicate or a
// *NameError.
func ParseMetadata(b []byte) (Metadata, error) {
	if len(b) > MaxMetadata {
		return Metadata{}, &codec.LimitError{What: "metadata", Size: len(b), Limit: MaxMetadata}
	}
	r := reader{Input: b, What: "metadata"}
	n := r.Msgpack("array", scan.MsgpackArray)
	if n == 0 {
		r.Check("", fmt.Errorf("%w: empty", scan.ErrTruncated))
	}
	if r.version(r.Msgpack("version", scan.MsgpackUint)); n != metadataElements {
		r.Check("array", fmt.Errorf("%d elements instead of %d", n, metadataElements))
	}
	flags := r.Flags("flags", r.Msgpack("flags", scan.MsgpackUint), flagsKnown)
	m := Metadata{Leaving: flags&flagLeaving != 0, Observer: flags&flagObserver != 0, Leaf: flags&flagLeaf != 0}
	m.Name = r.MsgpackString("name")
	r.Check("", codec.ValidName(m.Name))
	if m.Instance = r.Msgpack("instance", scan.MsgpackUint); m.Instance == 0 {
		r.Check("", errZero)
	}
	m.Epoch = r.Msgpack("epoch", scan.MsgpackUint)
	m.Tags = r.MsgpackMap("tags", r.tagValue)
	m.takeStates()
	m.takeAlso()
	m.takeLocation()
	r.Check("revision", m.takeRevision())
	m.Services = r.MsgpackMap("services", r.serviceValue)
	return parsed(&r, m)
}

func (m *Metadata) takeRevision() error {
	digits, found := m.Tags[revisionTag]
	if !found {
		return nil
	}
	revision, err := strconv.ParseUint(digits, 16, 64)
	if err != nil || revision == 0 || fmt.Sprintf("%016x", revision) != digits {
		return fmt.Errorf("%w: %+.64q", errRevision, digits)
	}
	m.Revision = revision
	m.takeFilter()
	if delete(m.Tags, revisionTag); len(m.Tags) == 0 {
		m.Tags = nil
	}
	return nil
}

func (r *reader) tagValue(key string) string {
	value := r.MsgpackString("tags")
	r.Check("", codec.ValidTag(key, value))
	return value
}

func (r *reader) serviceValue(name string) string {
	r.Check("", valid.Service(name))
	kind, n := r.MsgpackHead()
	switch {
	case kind == scan.MsgpackString:
		return r.url(n, validSPEndpoint)
	case kind != scan.MsgpackUint:
		r.Check("", fmt.Errorf("%s: %w: %s instead of a port", name, scan.ErrType, kind))
	case n == 0 || n > 65535:
		r.Check("", fmt.Errorf("%s: port %d is not within 1 to 65535", name, n))
	}
	return ":" + strconv.FormatUint(n, 10)
}
