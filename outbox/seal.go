package outbox

import (
	"encoding/binary"
	"errors"

	"github.com/parley-mesh/parley/outbox/internal/store"
)

// verifyChecksum is store.VerifyChecksum with this package's *DamagedError.
func verifyChecksum(what, key string, value []byte, minSize int) ([]byte, error) {
	return verifyVersion(store.FormatVersion, what, key, value, minSize)
}

func verifyVersion(version byte, what, key string, value []byte, minSize int) ([]byte, error) {
	content, err := store.VerifyVersion(version, what, key, value, minSize)
	if damage, ok := errors.AsType[*store.DamagedError](err); ok {
		return nil, (*DamagedError)(damage)
	}
	return content, err
}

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
