package unicast

import (
	"errors"
	"fmt"

	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/unicast/internal/once"
)

// This file keeps the retry of a call with an idempotency key from reaching an instance that does not know the key.

// beginKeyed registers a call that has a key, and returns nil for other calls. An Idempotent call may be handled twice,
// so it is not registered.
func (m *Messenger) beginKeyed(env *wirefmt.Envelope, owner string, isIdempotent bool) (*once.KeyedCall, error) {
	if env.Extras.Key == "" || isIdempotent || protocol.IsReserved(env.Topic) {
		return nil, nil
	}
	call := m.sentKeys.Begin(env, owner)
	if call == nil {
		return nil, m.tooManyKeys("sent")
	}
	return call, nil
}

func (m *Messenger) tooManyKeys(verb string) error {
	return fmt.Errorf("%w: %s has %s its limit of %d idempotency keys within %v minutes, and accepts new keys as old ones expire (a Go program can raise Config.Mail.MaxKeys)",
		ErrBusy, m.name, verb, m.cfg.MaxKeys, once.KeyRetention.Minutes())
}

// checkKeyedReceiver returns the failure of a call whose key another instance may have received.
func (o *callOptions) checkKeyedReceiver(node string, instance uint64) *Error {
	earlier := o.keyed.Address(node, instance)
	if earlier == "" {
		return nil
	}
	cause := wiring.KeyElsewhereError{Earlier: earlier, Now: node}
	text := cause.Error() + "; to run the handler anyway, use a new key or the Idempotent option"
	return &Error{Outcome: Unknown, Err: &refusal{text, errors.Join(cause, ErrForgotten)}}
}

func mayBeHandled(failure *Error) bool { return failure == nil || failure.Outcome != NotDelivered }
