package wire

// An instance ID shows whether its release accepts all traffic at the gossip port: if so, the last 24 bits are a
// checksum of the first 40. Unlike a tag, the ID uses none of the 512 bytes of metadata and is invisible to
// applications. It is signed with the record. An earlier release generates such an ID by chance in one of 16 million
// runs.

const checkBits = 24

func NewInstance() uint64 { return withCheck(max(1, RandomID()>>checkBits)) }

// HasOnePort reports whether an instance accepts all traffic at its gossip port, and supports leaves.
func HasOnePort(instance uint64) bool { return instance == withCheck(instance>>checkBits) }

func withCheck(random uint64) uint64 {
	const mix = 0x9e3779b97f4a7c15 // any odd number with scattered bits
	return random<<checkBits | (random+1)*mix>>(64-checkBits)
}
