package wire

// Releases that accept all traffic at the gossip port advertise that in their instance ID, whose last 24 bits are a
// checksum of the first 40. The ID is signed with the record, uses none of the 512 bytes of metadata, and is not
// visible as a tag. One in 16 million runs of an earlier release gets such an ID by chance.

const checkBits = 24

func NewInstance() uint64 { return withCheck(max(1, RandomID()>>checkBits)) }

// HasOnePort reports whether an instance accepts all traffic at its gossip port, and supports leaves.
func HasOnePort(instance uint64) bool { return instance == withCheck(instance>>checkBits) }

func withCheck(random uint64) uint64 {
	const mix = 0x9e3779b97f4a7c15 // any odd number with scattered bits
	return random<<checkBits | (random+1)*mix>>(64-checkBits)
}
