package memkv

import (
	"encoding/binary"
	"errors"
)

// WriteSet is a sequence of changes to a Map. Raft logs and snapshots store it, so the format is permanent:
//
//	1 key-length:uvarint key value-length:uvarint value   (put)
//	2 key-length:uvarint key                              (delete)
type WriteSet []byte

const (
	opPut    = 1
	opDelete = 2

	putOverhead = 5 // the operation and two typical lengths
)

var errMalformed = errors.New("the write set is malformed or has a newer format")

func (w *WriteSet) Put(key, value []byte) {
	*w = appendField(appendField(append(*w, opPut), key), value)
}

func (w *WriteSet) Delete(key []byte) { *w = appendField(append(*w, opDelete), key) }

// Apply makes the changes in w. After an error, only some of them have been made.
func (m *Map) Apply(w WriteSet) error {
	for len(w) > 0 {
		key, rest, ok := cutField(w[1:])
		switch {
		case ok && w[0] == opDelete:
			m.Delete(key)
		case ok && w[0] == opPut:
			var value []byte
			if value, rest, ok = cutField(rest); !ok {
				return errMalformed
			}
			m.Put(key, value)
		default:
			return errMalformed
		}
		w = rest
	}
	return nil
}

func appendField(b, field []byte) []byte {
	return append(binary.AppendUvarint(b, uint64(len(field))), field...)
}

func cutField(b []byte) (field, rest []byte, ok bool) {
	size, n := binary.Uvarint(b)
	if n <= 0 || size > uint64(len(b)-n) {
		return nil, nil, false
	}
	return b[n:][:size], b[n:][size:], true
}
