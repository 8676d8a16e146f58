package wirefmt

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/protocol/scan"
)

// Record is a node's metadata and address with a signature over both.
// Nodes with certificates gossip it instead of the bare metadata.
type Record struct {
	Addr     netip.AddrPort // the gossip address; an IPv4 address is never encoded as IPv6
	Stamp    uint64         // increases with each record of an instance
	Metadata []byte         // the output of Metadata.Append
	Seal     []byte         // the signature over the bytes that Signed returns
}

// recordMagic is a byte that msgpack never uses, so bare metadata cannot begin with it.
const recordMagic = 0xc1

// recordHeader is the size of a record without its IP address, metadata and seal.
const recordHeader = 1 + 1 + 1 + 2 + 8 + 2

var errRecordAddr = errors.New("not a node address")

// RecordSize returns the size in bytes of a record with metadata and a seal of the given sizes.
func RecordSize(addr netip.Addr, metadata, seal int) int {
	return recordHeader + addr.BitLen()/8 + metadata + seal
}

// IsRecord reports whether b begins like a record rather than bare metadata.
func IsRecord(b []byte) bool { return len(b) > 0 && b[0] == recordMagic }

// Signed appends the bytes that the seal covers to dst: the record up to the seal.
func (r *Record) Signed(dst []byte) []byte {
	ip := r.Addr.Addr().AsSlice()
	dst = append(dst, recordMagic, Version, byte(len(ip)))
	dst = append(dst, ip...)
	dst = binary.BigEndian.AppendUint16(dst, r.Addr.Port())
	dst = binary.BigEndian.AppendUint64(dst, r.Stamp)
	dst = binary.BigEndian.AppendUint16(dst, uint16(len(r.Metadata)))
	return append(dst, r.Metadata...)
}

// Append appends the encoding to dst and returns the extended slice. On error, dst is returned unchanged.
// Errors: *LimitError if the record exceeds MaxMetadata; *FormatError if it has no address.
func (r *Record) Append(dst []byte) ([]byte, error) {
	if err := r.check(); err != nil {
		return dst, &scan.FormatError{What: "record", Field: "address", Err: err}
	}
	if size := RecordSize(r.Addr.Addr(), len(r.Metadata), len(r.Seal)); size > MaxMetadata {
		return dst, &codec.LimitError{What: "signed metadata", Size: size, Limit: MaxMetadata}
	}
	return append(r.Signed(dst), r.Seal...), nil
}

func (r *Record) check() error {
	ip := r.Addr.Addr()
	if !ip.IsValid() || ip.Is4In6() || ip.Zone() != "" || r.Addr.Port() == 0 {
		return fmt.Errorf("%w: %v", errRecordAddr, r.Addr)
	}
	return nil
}

// ParseRecord decodes a record. It verifies neither the seal nor the metadata.
// The result aliases b. Errors: *LimitError, *VersionError, *FormatError.
func ParseRecord(b []byte) (Record, error) {
	if len(b) > MaxMetadata {
		return Record{}, &codec.LimitError{What: "signed metadata", Size: len(b), Limit: MaxMetadata}
	}
	if !IsRecord(b) {
		return Record{}, &scan.FormatError{What: "record", Err: fmt.Errorf("%w: it is not signed", scan.ErrType)}
	}
	r := newReader("record", b[1:])
	ip, _ := netip.AddrFromSlice(r.Bytes(r.Uint(1)))
	record := Record{Addr: netip.AddrPortFrom(ip, uint16(r.Uint(2))), Stamp: r.Uint(8)}
	r.Check("address", record.check())
	record.Metadata, record.Seal = r.Bytes(r.Uint(2)), r.Rest()
	return parsed(&r, record)
}
