package store

import (
	"fmt"

	"go.etcd.io/bbolt"
)

// MetaBucket holds the values that describe a whole file, such as the name of its node.
var MetaBucket = []byte("meta")

var keyNode = []byte("node")

// CheckOwner returns ErrOtherNode unless the file belongs to the node called name. If the owner record is missing or
// damaged, it stores name as the owner. It reports a damaged record by calling damaged.
func CheckOwner(meta *bbolt.Bucket, name string, damaged func(error)) error {
	owner := meta.Get(keyNode)
	b, err := VerifyChecksum("name of the node", "node", owner, 1)
	if owner != nil && err != nil {
		damaged(err)
	}
	if owner == nil || err != nil {
		return meta.Put(keyNode, AddChecksum("node", append(make([]byte, HeaderSize), name...)))
	}
	if string(b) != name {
		return fmt.Errorf("%w: %s", ErrOtherNode, b)
	}
	return nil
}
