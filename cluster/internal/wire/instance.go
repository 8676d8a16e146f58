package wire

// Releases that take all traffic at the gossip port say so in their instance: its last 24 bits are a checksum of
// the first 40. That is signed with the record, takes none of the 512 bytes that tags may fill, and shows in no
// list of tags. One run in 16 million of an earlier release has such a number by chance.

const checkBits = 24

// NewInstance returns a random instance for which HasOnePort is true.
func NewInstance() uint64 { return withCheck(max(1, RandomID()>>checkBits)) }

// HasOnePort reports whether an instance takes all traffic at its gossip port, and knows leaves.
func HasOnePort(instance uint64) bool { return instance == withCheck(instance>>checkBits) }

func withCheck(random uint64) uint64 {
	const mix = 0x9e3779b97f4a7c15 // any odd number with scattered bits
	return random<<checkBits | (random+1)*mix>>(64-checkBits)
}
