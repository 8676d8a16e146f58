package codec

import (
	"encoding/binary"
)

// This file contains the relay formats that only earlier releases use. They remain part of the exported API.

// RelayHop identifies one leg of a message that passes through a third node, the relay.
//
// Only earlier releases relay messages in this way; current releases splice connections instead. The message
// is sent as the body of a request, first to the relay and then to the receiver. That body consists of one
// byte for the hop, followed by the unchanged envelope. There is no third hop, so messages cannot loop.
//
// Nodes with certificates use the signed hops. The receiver's freshness token (8 bytes) then precedes the
// envelope, and a seal covers both; see AppendSealed.
type RelayHop uint8

// The values are used on the wire.
const (
	HopToRelay       RelayHop = iota + 1 // to be forwarded to the receiver
	HopToReceiver                        // forwarded by the relay to the receiver
	HopSignedToRelay                     // like HopToRelay, but signed by the sender
	HopSignedToReceiver
)

// Signed reports whether the sender signs the message on this hop.
func (h RelayHop) Signed() bool { return h >= HopSignedToRelay }

// First reports whether h is the hop to the relay.
func (h RelayHop) First() bool { return h == HopToRelay || h == HopSignedToRelay }

// RelayResult is the outcome of a relayed message, and the first byte of the reply on either hop.
type RelayResult uint8

// The values are used on the wire.
const (
	RelayAnswered     RelayResult = iota + 1 // the receiver answered; its reply follows
	RelayNotDelivered                        // the message was not forwarded, or was rejected; the reason follows, as text
	RelayUnknown                             // the message was forwarded but not answered; the reason follows, as text
	RelaySigned                              // followed by the receiver's seal, its freshness token and one of the results above
)

// ParseRelay splits the body of a relay request. envelope aliases b.
//
// Errors: *FormatError, wrapping ErrTruncated or ErrKind.
func ParseRelay(b []byte) (hop RelayHop, envelope []byte, err error) {
	n, rest, err := parseMark(b, "relayed message", byte(HopSignedToReceiver))
	return RelayHop(n), rest, err
}

// ParseRelayAnswer splits the reply to a relay request. rest is the receiver's reply or a reason,
// and aliases b. Its errors are those of ParseRelay.
func ParseRelayAnswer(b []byte) (result RelayResult, rest []byte, err error) {
	n, rest, err := parseMark(b, "relay's answer", byte(RelaySigned))
	return RelayResult(n), rest, err
}

func parseMark(b []byte, what string, most byte) (byte, []byte, error) {
	if len(b) == 0 {
		return 0, nil, &FormatError{What: what, Err: ErrTruncated}
	}
	if b[0] == 0 || b[0] > most {
		return 0, nil, &FormatError{What: what, Field: "first byte", Err: ErrKind}
	}
	return b[0], b[1:len(b):len(b)], nil
}

// SpliceOp is the operation that a SpliceFrame requests from a relay.
type SpliceOp uint8

// The values are used on the wire.
const (
	SpliceCalls     SpliceOp = iota + 1 // connect to the call endpoint of the node named in Data
	SplicePushes                        // connect to the push endpoint of the node named in Data
	SpliceWrite                         // write Data
	SpliceRead                          // answer with the next Data; empty Data means end of stream
	SpliceEnd                           // close the writing direction
	SpliceListeners                     // connect to the listeners of the node named in Data; only in a tunnel
)

// SpliceFrame is a request to a relay that splices a connection, or the relay's answer; see [Version].
// Only earlier releases send it.
type SpliceFrame struct {
	Op       SpliceOp
	Chunk    uint32 // when opening: the maximum Data size that this side accepts in a frame
	Instance uint64 // when opening: the instance ID of the node to connect to
	Data     []byte
}

// Opens reports whether f asks for a connection.
func (f SpliceFrame) Opens() bool {
	return f.Op == SpliceCalls || f.Op == SplicePushes || f.Op == SpliceListeners
}

// Append appends the encoding to dst.
func (f SpliceFrame) Append(dst []byte) []byte {
	dst = binary.BigEndian.AppendUint32(append(dst, Version, byte(f.Op)), f.Chunk)
	return append(binary.BigEndian.AppendUint64(dst, f.Instance), f.Data...)
}

// ParseSpliceFrame decodes b. Data aliases b. Errors: *VersionError, *FormatError.
func ParseSpliceFrame(b []byte) (SpliceFrame, error) {
	r := newReader("splice frame", b)
	f := SpliceFrame{SpliceOp(r.uint(1)), uint32(r.uint(4)), r.uint(8), r.rest()}
	if f.Op < SpliceCalls || f.Op > SpliceListeners {
		r.check("operation", ErrKind)
	}
	return parsed(&r, f)
}
