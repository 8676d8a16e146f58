package jobs

import (
	"fmt"
	"hash/fnv"
)

// Owner returns the index of the member that owns key, or -1 if members is empty. It uses rendezvous hashing: the
// owner is the member with the highest weight for the key.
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

// SuspectOwnerError returns an error if an overdue node, whose membership is not known yet, would own key instead of
// owner. overdue maps the names of such nodes to their errors.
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

func weigh(key uint64, node string) uint64 { return mix(key ^ seedOf(node)) }

func seedOf(node string) uint64 { return mix(hashText(node)) }

// hashText is FNV-1a, and mix is the finalizer of SplitMix64. Neither may change, because all releases must compute
// the same owners.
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
