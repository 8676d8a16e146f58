package wirefmt

import (
	"bytes"
	"encoding/binary"
)

// OutboxOutput is a handler's result for a message whose sender requested it.
type OutboxOutput struct {
	Seq     uint64 // the message's sequence number in its stream; 0 for a job
	Body    []byte
	Missing bool // there is no output, and Body is a text that explains why
}

const flagMissing = 1

func (o *OutboxOutput) append(b []byte) []byte {
	b = append(append64(b, o.Seq), flagIf(o.Missing, flagMissing))
	b = binary.BigEndian.AppendUint32(b, uint32(len(o.Body)))
	return append(b, o.Body...)
}

func (r *reader) outboxOutput() OutboxOutput {
	o := OutboxOutput{Seq: r.Uint(8), Missing: r.Flags("output", r.Uint(1), flagMissing) != 0}
	if o.Missing {
		o.Body = []byte(r.text(r.Uint(4)))
	} else {
		o.Body = bytes.Clone(r.Bytes(r.Uint(4)))
	}
	return o
}

// versionWithOutput returns the format version for a reply or result. Without outputs, it is the base version.
func versionWithOutput(hasOutput bool) byte {
	if hasOutput {
		return outputVersion
	}
	return Version
}

func newOutputReader(what string, b []byte) (r reader, hasOutput bool) {
	if len(b) > 0 && b[0] == outputVersion {
		return reader{Input: b[1:], What: what}, true
	}
	return newReader(what, b), false
}
