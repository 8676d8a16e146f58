package protocol

// FirstJobNumber is the lowest sequence number that the outbox gives to a job. Plain stored messages are numbered
// consecutively below it. The agent relies on the difference for access control: a token with scopes can
// access jobs, but not plain messages, whose numbers are easy to guess.
const FirstJobNumber = 1 << 60

// The number of a shared job has its highest bit set, so an agent can tell from an ID which outbox to ask. The lowest
// bit is set if the job was stored without job options.
const (
	sharedJobBit = 1 << 63
	plainJobBit  = 1
)

// SharedJobNumber converts the number of a local job to one of the shared outbox. Only its low 62 bits are kept.
func SharedJobNumber(local uint64, hasOptions bool) uint64 {
	number := sharedJobBit | local<<1
	if !hasOptions {
		number |= plainJobBit
	}
	return number
}

func IsSharedJob(number uint64) bool { return number&sharedJobBit != 0 }

func HasJobOptions(number uint64) bool {
	if IsSharedJob(number) {
		return number&plainJobBit == 0
	}
	return number >= FirstJobNumber
}

// IsSharedPut reports whether a request on [TopicSharedOutbox] stores a job. The operation is always the
// first field of the JSON head, which follows a version byte and a 4-byte length.
func IsSharedPut(frame []byte) bool {
	const offset, head = 1 + 4, `{"op":"put"`
	return len(frame) >= offset+len(head) && string(frame[offset:offset+len(head)]) == head
}
