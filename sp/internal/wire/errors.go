package wire

import (
	"errors"
	"fmt"
	"io"
	"net"
)

// Package sp exports and documents these errors.
var (
	ErrHandshake = errors.New("SP handshake failed")
	ErrIdentity  = errors.New("identity not proven")
	ErrOversized = errors.New("message from the peer is too large")
	ErrMalformed = errors.New("malformed SP message")
)

// ErrTLS reports a failed TLS negotiation or a rejected certificate. It matches both ErrHandshake and ErrIdentity.
var ErrTLS error = tlsFailure{}

type tlsFailure struct{}

func (tlsFailure) Error() string { return ErrHandshake.Error() }

func (tlsFailure) Is(target error) bool { return target == ErrHandshake || target == ErrIdentity }

var (
	ErrPeerClosed = errors.New("closed by the peer")
	ErrTruncated  = errors.New("closed by the peer in the middle of a message")
)

func Oversized(size uint64, limit int) error {
	return fmt.Errorf("%w: %d bytes, the limit is %d bytes", ErrOversized, size, limit)
}

func NetError(err error) error {
	switch {
	case errors.Is(err, io.ErrUnexpectedEOF):
		return ErrTruncated
	case errors.Is(err, io.EOF):
		return ErrPeerClosed
	}
	if op, ok := errors.AsType[*net.OpError](err); ok && op.Err != nil {
		return op.Err
	}
	return err
}

// HandshakeError is like NetError, but converts a TLS alert from the peer to ErrTLS. With TLS 1.3, the alert may
// arrive after the local handshake has succeeded.
func HandshakeError(err error) error {
	if op, ok := errors.AsType[*net.OpError](err); ok && op.Op == "remote error" {
		return fmt.Errorf("%w: refused by the peer: %w", ErrTLS, op.Err)
	}
	return NetError(err)
}
