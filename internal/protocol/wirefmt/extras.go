package wirefmt

import (
	"cmp"
	"fmt"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/protocol/scan"
	"github.com/parley-mesh/parley/internal/protocol/valid"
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

func (x *Extras) check(kind codec.Kind) error {
	if x.none() {
		return nil
	}
	answered := kind == codec.KindSend || kind == codec.KindRequest || kind == codec.KindPush && x.Job.Group != ""
	if !answered || x.Accept && kind != codec.KindSend || x.Age != 0 && !x.Resent {
		return &scan.FormatError{What: "envelope", Field: "extras", Err: fmt.Errorf("%w for a %v", scan.ErrFlags, kind)}
	}
	return cmp.Or(x.Job.check(), valid.Key(x.Key))
}
