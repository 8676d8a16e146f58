package codec

import (
	"cmp"
	"fmt"
	"time"
	"unicode"
)

// Extras are the optional fields of a KindSend or KindRequest envelope. An envelope with any of them is
// encoded in version 2, and other envelopes in version 1.
type Extras struct {
	// Resent indicates that the same message, with the same ID, was sent before and may have arrived. Age is
	// an upper bound on how long ago that was, rounded up to milliseconds on the wire. Age is 0 unless Resent
	// is set.
	Resent bool
	Age    time.Duration

	// Accept requests an acknowledgment when the message is queued instead of when it is handled. It is valid
	// only for KindSend.
	Accept bool

	// Key is the idempotency key, see ValidKey. The receiver handles one message per sender and key.
	Key string

	// TTL is how long after arrival the handler may still start. Zero means no limit. It is rounded up to
	// milliseconds on the wire.
	TTL time.Duration

	// Job is set in a message for a group, and requires version 3. Unlike the other fields, it also allows KindPush.
	Job Job
}

const (
	extendedVersion = 2
	extrasHeader    = 8

	flagResent = 1
	flagAccept = 2
)

func (x *Extras) none() bool {
	return !x.Resent && !x.Accept && x.Key == "" && x.TTL == 0 && x.Age == 0 && x.Job.Group == ""
}

func (x *Extras) size() int {
	if x.none() {
		return 0
	}
	return extrasHeader + len(x.Key) + x.Job.size()
}

// ValidKey checks that s is a valid idempotency key: 0 to 64 bytes of UTF-8 without control characters. It
// returns nil or a *NameError.
func ValidKey(s string) error {
	return validText("key", s, MaxKey, func(c rune) bool { return !unicode.IsControl(c) },
		"0 to 64 bytes of UTF-8 without control characters")
}

func (x *Extras) check(kind Kind) error {
	if x.none() {
		return nil
	}
	answered := kind == KindSend || kind == KindRequest || kind == KindPush && x.Job.Group != ""
	if !answered || x.Accept && kind != KindSend || x.Age != 0 && !x.Resent {
		return &FormatError{What: "envelope", Field: "extras", Err: fmt.Errorf("%w for a %v", ErrFlags, kind)}
	}
	return cmp.Or(x.Job.check(), ValidKey(x.Key))
}
