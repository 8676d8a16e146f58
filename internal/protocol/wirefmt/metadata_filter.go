package wirefmt

import (
	"crypto/sha256"
	"encoding/base64"
	"encoding/binary"
	"iter"
	"strings"
)

// ServiceFilter is a Bloom filter of service names; see [Version] for the layout. The empty filter matches
// every name.
type ServiceFilter string

const (
	filterTag     = "parley/filter"
	filterVersion = "1."

	filterHashes = 4
	maxFilter    = 32 // size limit in bytes; at one byte per name, the false positive rate is 1 in 40
	namesPerByte = 4  // with more names per byte, the false positive rate would exceed one half
)

// SetFilter sets Filter from the count services that all yields. The filter uses about one byte per name, up
// to 32 bytes, and shrinks if necessary to keep the encoding of m within room bytes. If that leaves too little
// space for the number of names, the filter is empty.
func (m *Metadata) SetFilter(all iter.Seq[Service], count, room int) {
	const overhead = 1 + len(filterTag) + 2 + len(filterVersion) + 2 // the last 2 bytes allow for the larger header of a map with 16 or more tags
	m.Filter = ""
	without, err := m.Append(nil)
	size := min(count+4, maxFilter, base64.RawURLEncoding.DecodedLen(room-len(without)-overhead))
	if err == nil && count > 0 && count <= namesPerByte*size {
		m.Filter = newServiceFilter(all, size)
	}
}

func newServiceFilter(all iter.Seq[Service], size int) ServiceFilter {
	bits := make([]byte, size)
	for s := range all {
		for _, bit := range filterBits(s.Name, size) {
			bits[bit/8] |= 1 << (bit % 8)
		}
	}
	return ServiceFilter(bits)
}

// MayHave reports whether service may be in the filter. A false result is definite.
func (f ServiceFilter) MayHave(service string) bool {
	if f == "" {
		return true
	}
	for _, bit := range filterBits(service, len(f)) {
		if f[bit/8]&(1<<(bit%8)) == 0 {
			return false
		}
	}
	return true
}

func filterBits(service string, size int) (bits [filterHashes]uint32) {
	sum := sha256.Sum256([]byte(service))
	for i := range bits {
		bits[i] = binary.BigEndian.Uint32(sum[4*i:]) % uint32(8*size)
	}
	return bits
}

func (f ServiceFilter) tagValue() string {
	return filterVersion + base64.RawURLEncoding.EncodeToString([]byte(f))
}

func (m *Metadata) takeFilter() {
	if f := parseFilter(m.Tags[filterTag]); f != "" {
		m.Filter = f
		delete(m.Tags, filterTag)
	}
}

func parseFilter(value string) ServiceFilter {
	bits, _ := base64.RawURLEncoding.DecodeString(strings.TrimPrefix(value, filterVersion))
	if f := ServiceFilter(bits); f.tagValue() == value {
		return f
	}
	return ""
}
