package outbox

import (
	"encoding/binary"
	"fmt"
	"hash/crc32"
)

// Every value that this package writes begins with a format version and a CRC-32C of its
// key and of what follows, so a value that is whole and in the wrong place is damaged too.
const (
	formatVersion = 1
	jobFormat     = 3 // of a record with a job ID
	headerSize    = 5
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

func checksum(key string, content []byte) uint32 {
	return crc32.Update(crc32.Checksum([]byte(key), castagnoli), castagnoli, content)
}

// addChecksum fills in the first headerSize bytes of value.
func addChecksum(key string, value []byte) []byte {
	value[0] = formatVersion
	binary.BigEndian.PutUint32(value[1:], checksum(key, value[headerSize:]))
	return value
}

// verifyChecksum returns what follows the first headerSize bytes, if it is what was sealed, and has
// at least so many bytes.
func verifyChecksum(what, key string, value []byte, least int) ([]byte, error) {
	return verifyVersion(formatVersion, what, key, value, least)
}

func verifyVersion(version byte, what, key string, value []byte, least int) ([]byte, error) {
	switch {
	case len(value) < headerSize+least:
		return nil, &DamagedError{what, fmt.Sprintf("it has %d bytes", len(value))}
	case value[0] != version:
		return nil, &DamagedError{what, fmt.Sprintf("its format version is %d", value[0])}
	case binary.BigEndian.Uint32(value[1:]) != checksum(key, value[headerSize:]):
		return nil, &DamagedError{what, "its checksum is wrong"}
	}
	return value[headerSize:], nil
}

func append64(b []byte, numbers ...uint64) []byte {
	for _, n := range numbers {
		b = binary.BigEndian.AppendUint64(b, n)
	}
	return b
}

func bitIf(set bool, bit byte) byte {
	if set {
		return bit
	}
	return 0
}

// Keys.

func seqKey(seq uint64) []byte { return binary.BigEndian.AppendUint64(nil, seq) }

// idKey is the key of a message where those of all receivers are together.
func idKey(id ID) []byte {
	return binary.BigEndian.AppendUint64(append([]byte(id.Node), 0), id.Seq)
}

func parseIDKey(k []byte) (ID, bool) {
	if len(k) < 10 || k[len(k)-9] != 0 {
		return ID{}, false
	}
	return ID{Node: string(k[:len(k)-9]), Seq: binary.BigEndian.Uint64(k[len(k)-8:])}, true
}

// nodeOfKey returns the receiver's name in an idKey.
func nodeOfKey(k []byte) []byte { return k[:max(len(k)-9, 0)] }

// timeKey sorts by time, and names a message.
func timeKey(at instant, id ID) []byte {
	return append(binary.BigEndian.AppendUint64(nil, uint64(at)), idKey(id)...)
}

func parseTimeKey(k []byte) (at instant, id ID, ok bool) {
	if len(k) < 8 {
		return 0, ID{}, false
	}
	id, ok = parseIDKey(k[8:])
	return instant(binary.BigEndian.Uint64(k)), id, ok
}
