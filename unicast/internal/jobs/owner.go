package jobs

import (
	"fmt"
	"hash/fnv"
)

// Owner returns the index of the member that key belongs to, or -1 if there are none.
// It is the member with the highest weight for the key: rendezvous hashing.
func Owner[M interface{ name() string }](members []M, key string) int {
	hash := hashText(key)
	owner, highest := -1, uint64(0)
	for i, m := range members {
		if weight := weigh(hash, m.name()); owner < 0 || weight > highest {
			owner, highest = i, weight
		}
	}
	return owner
}

// SuspectOwnerError returns the error of an overdue node that would own key if it were a member, or nil.
func SuspectOwnerError(owner string, overdue map[string]error, key string) error {
	hash := hashText(key)
	highest := weigh(hash, owner)
	for name, err := range overdue {
		if weigh(hash, name) > highest {
			return ownerUnknown(err)
		}
	}
	return nil
}

func ownerUnknown(overdue error) error {
	return fmt.Errorf("the key's owner is not known: %w", overdue)
}

// weigh returns the weight of a node for the hash of a key.
func weigh(key uint64, node string) uint64 { return mix(key ^ seedOf(node)) }

// seedOf returns the part of a node's weights that is the same for all keys.
func seedOf(node string) uint64 { return mix(hashText(node)) }

// hashText is FNV-1a, and mix the finalizer of SplitMix64. All releases must agree on both.
func hashText(s string) uint64 {
	h := fnv.New64a()
	h.Write([]byte(s))
	return h.Sum64()
}

func mix(x uint64) uint64 {
	x = (x ^ x>>30) * 0xbf58476d1ce4e5b9
	x = (x ^ x>>27) * 0x94d049bb133111eb
	return x ^ x>>31
}
