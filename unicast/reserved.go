package unicast

import (
	"context"
	"errors"
	"fmt"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/auth/access"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/sp"
)

type reservation struct {
	fn      ReservedFunc
	borrows bool
}

func (m *Messenger) reserve(topic string, r reservation) error {
	if access.IsProbeTopic(topic) {
		return access.AnswerReserve(topic, m.cfg.identity)
	}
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

func (m *Messenger) routeReserved(ctx context.Context, env *codec.Envelope, in *sp.Inbound) ([]byte, error) {
	found, _ := m.reserved.Load(env.Topic)
	r, ok := found.(reservation)
	if !ok {
		return nil, noListener(env.Topic)
	}
	ctx = m.withCaller(ctx, in)
	if r.borrows {
		return r.fn(ctx, env.From, env.Body)
	}
	return r.fn(ctx, env.From, ownedBody(in, env.Body))
}
