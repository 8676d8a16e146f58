package unicast

import (
	"context"
	"errors"
	"fmt"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/sp"
)

type reservation struct {
	fn      reservedFunc
	borrows bool
}

func (m *Messenger) reserve(topic string, r reservation) error {
	if err := checkReserved(topic); err != nil {
		return fmt.Errorf("unicast: reserve %q: %w", topic, err)
	}
	if r.fn == nil {
		m.reserved.Delete(topic)
	} else if _, taken := m.reserved.LoadOrStore(topic, r); taken {
		return fmt.Errorf("unicast: reserve %q: already reserved", topic)
	}
	return nil
}

func checkReserved(topic string) error {
	if !protocol.IsReserved(topic) {
		return errors.New("a reserved topic must begin with '$'")
	}
	return codec.ValidTopic(topic)
}

func (m *Messenger) routeReserved(ctx context.Context, env *wirefmt.Envelope, in *sp.Inbound) ([]byte, error) {
	found, _ := m.reserved.Load(env.Topic)
	r, ok := found.(reservation)
	if !ok {
		return nil, noListener(env.Topic)
	}
	ctx = m.withCaller(ctx, in)
	if r.borrows {
		detachWithBody(env, in)
	} else {
		env.Body = ownedBody(in, env.Body)
		detach(in)
	}
	return r.fn(ctx, env.From, env.Body)
}

// Reserve routes messages on topic, which must begin with '$', to fn instead of the Handler. Passing a nil fn
// removes the route without waiting for running calls. Reserve returns an error if the topic is invalid or
// already reserved.
func (a messengerAPI) Reserve(topic string, fn func(ctx context.Context, from string, body []byte) ([]byte, error)) error {
	return a.reserve(topic, reservation{fn: fn})
}

// SendReserved is like [Messenger.Send], but sends to a reserved topic. It does not wait for a node that is
// gone, and the body may exceed Config.MaxMessage by about 9 KiB.
func (a messengerAPI) SendReserved(ctx context.Context, node, topic string, body []byte) error {
	if err := checkReserved(topic); err != nil {
		_, err := a.counters.addCall(codec.KindSend, node, body, nil, notDelivered("", err))
		return err
	}
	_, err := a.callAnyTopic(ctx, codec.KindSend, node, topic, body, nil, a.cfg.maxReserved(), 0, nil)
	return err
}

// RequestReserved is like [Messenger.SendReserved], but also returns the reply from the peer's function.
func (a messengerAPI) RequestReserved(ctx context.Context, node, topic string, body []byte) ([]byte, error) {
	if err := checkReserved(topic); err != nil {
		return a.counters.addCall(codec.KindRequest, node, body, nil, notDelivered("", err))
	}
	return a.callAnyTopic(ctx, codec.KindRequest, node, topic, body, nil, a.cfg.maxReserved(), 0, nil)
}

// reservedFunc handles the messages on a reserved topic. It takes ownership of body. If the returned error has
// a method ReplyStatus() wirefmt.Status that returns a known failure status, the reply carries that status.
type reservedFunc = func(ctx context.Context, from string, body []byte) ([]byte, error)

// ReserveBorrowing is like [Messenger.Reserve], but does not copy the body. fn must not retain body or return
// it as the reply.
func (a messengerAPI) ReserveBorrowing(topic string, fn reservedFunc) error {
	return a.reserve(topic, reservation{fn: fn, borrows: true})
}

// MaxReserved returns the maximum body size for a reserved topic, in bytes. It is Config.MaxMessage plus about
// 9 KiB, up to 16 MiB.
func (a messengerAPI) MaxReserved() int { return a.cfg.maxReserved() }
