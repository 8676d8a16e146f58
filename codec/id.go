package codec

import (
	"encoding/binary"
	"encoding/hex"
)

// ID identifies a message: the sender's instance and a sequence number, each 8 bytes, big endian.
// An instance never uses a number twice for one receiver.
type ID [16]byte

// Instance returns the sender's instance ID.
func (id ID) Instance() uint64 { return binary.BigEndian.Uint64(id[:8]) }

// Seq returns the message's sequence number within the sender's instance.
func (id ID) Seq() uint64 { return binary.BigEndian.Uint64(id[8:]) }

// String returns the ID as 32 hexadecimal digits.
func (id ID) String() string { return hex.EncodeToString(id[:]) }
