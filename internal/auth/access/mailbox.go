package access

import (
	"context"
	"errors"

	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/protocol"
)

// Mailbox matches outbox.Mailbox. A probe unregisters a topic that is never registered, which is harmless in any
// implementation.
type Mailbox interface {
	Reserve(topic string, fn func(ctx context.Context, from string, body []byte) ([]byte, error)) error
}

// IsProbeTopic reports whether a Messenger must answer a Reserve of topic with [AnswerReserve].
func IsProbeTopic(topic string) bool {
	return topic == protocol.TopicProbeIdentity || topic == protocol.TopicProbeControl
}

// AnswerReserve returns a node's answer to a Reserve of a probe topic. id is the node's identity, or nil.
func AnswerReserve(topic string, id *identity.Identity) error {
	if topic == protocol.TopicProbeIdentity && id != nil {
		return &probeAnswer{id}
	}
	return nil
}

// ReceiverOf returns the Receiver for the messages that mailbox delivers to node. Both may be decorators.
func ReceiverOf(node any, mailbox Mailbox) Receiver {
	if id, ok := forwardedIdentity(node); ok {
		return Receiver{Identity: id}
	}
	err := mailbox.Reserve(protocol.TopicProbeIdentity, nil)
	if answer, found := errors.AsType[*probeAnswer](err); found {
		return Receiver{Identity: answer.id}
	}
	return Receiver{hasHiddenIdentity: err != nil && mailbox.Reserve(protocol.TopicProbeControl, nil) == nil}
}
