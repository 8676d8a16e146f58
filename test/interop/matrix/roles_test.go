//go:build integration

package matrix_test

import (
	"bytes"
	"context"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/sp"
)

// limit is Config.MaxMessage of our roles.
const limit = sp.DefaultMaxMessage

// A roleEnd is an end that uses one of our roles.
type roleEnd struct {
	inbox
	socket
	send func(ctx context.Context, body []byte) error // nil if the role never sends first
	ctx  context.Context                              // cancelled by close
	end  context.CancelFunc
	wg   sync.WaitGroup
}

type socket interface {
	Listen(url string) (string, error)
	Dial(url string) error
	WaitConnected(ctx context.Context, n int) error
	Stats() sp.Stats
	Close() error
}

// roles has a constructor for each role. Received messages go to the inbox.
var roles = map[string]func(e *roleEnd, cfg sp.Config, answer []byte) (socket, error){
	"rep": func(e *roleEnd, cfg sp.Config, answer []byte) (socket, error) {
		return sp.NewReplier(e.answering(answer), cfg)
	},
	"pull": func(e *roleEnd, cfg sp.Config, _ []byte) (socket, error) {
		return sp.NewPuller(func(_ context.Context, in sp.Inbound) { e.put(bytes.Clone(in.Body)) }, cfg)
	},
	"surveyor": func(e *roleEnd, cfg sp.Config, _ []byte) (socket, error) {
		v, err := sp.NewSurveyor(cfg)
		e.send = func(_ context.Context, body []byte) error {
			survey, err := v.Survey(e.ctx, body)
			if err != nil {
				return err
			}
			e.wg.Go(func() {
				for a := range survey.Answers() {
					e.put(a.Body)
				}
			})
			return nil
		}
		return v, err
	},
	"respondent": func(e *roleEnd, cfg sp.Config, answer []byte) (socket, error) {
		return sp.NewRespondent(e.answering(answer), cfg)
	},
	"req": func(e *roleEnd, cfg sp.Config, _ []byte) (socket, error) {
		r, err := sp.NewRequester(cfg)
		e.send = func(ctx context.Context, body []byte) error {
			if len(body) > limit { // the only error that does not depend on the reply
				_, err := r.Request(ctx, body)
				return err
			}
			e.wg.Go(func() {
				if answer, err := r.Request(e.ctx, body); err == nil {
					e.put(answer)
				}
			})
			return nil
		}
		return r, err
	},
	"push": func(e *roleEnd, cfg sp.Config, _ []byte) (socket, error) {
		p, err := sp.NewPusher(cfg)
		e.send = func(ctx context.Context, body []byte) error { return p.Send(ctx, body) }
		return p, err
	},
	"pub": func(e *roleEnd, cfg sp.Config, _ []byte) (socket, error) {
		p, err := sp.NewPublisher(cfg)
		e.send = func(_ context.Context, body []byte) error { return p.Send(body) }
		return p, err
	},
	"sub": func(e *roleEnd, cfg sp.Config, _ []byte) (socket, error) {
		s, err := sp.NewSubscriber(cfg)
		if err == nil {
			s.Subscribe("")
			e.receive(s)
		}
		return s, err
	},
	"pair": func(e *roleEnd, cfg sp.Config, _ []byte) (socket, error) {
		p, err := sp.NewPair(cfg)
		if err == nil {
			e.send = func(ctx context.Context, body []byte) error { return p.Send(ctx, body) }
			e.receive(p)
		}
		return p, err
	},
	"pair1": func(e *roleEnd, cfg sp.Config, _ []byte) (socket, error) {
		p, err := sp.NewPeer(cfg)
		if err == nil {
			e.send = func(ctx context.Context, body []byte) error { return p.Send(ctx, body) }
			e.receive(p)
		}
		return p, err
	},
	"bus": func(e *roleEnd, cfg sp.Config, _ []byte) (socket, error) {
		b, err := sp.NewBus(cfg)
		if err == nil {
			e.send = func(_ context.Context, body []byte) error { return b.Send(body) }
			e.receive(b)
		}
		return b, err
	},
	"star": func(e *roleEnd, cfg sp.Config, _ []byte) (socket, error) {
		s, err := sp.NewStar(cfg)
		if err == nil {
			e.send = func(_ context.Context, body []byte) error { return s.Send(body) }
			e.receive(s)
		}
		return s, err
	},
}

// receive puts all messages into the inbox until close.
func (e *roleEnd) receive(from interface {
	Recv(ctx context.Context) (sp.Message, error)
}) {
	e.wg.Go(func() {
		for {
			m, err := from.Recv(e.ctx)
			if err != nil {
				return
			}
			e.put(m.Body)
		}
	})
}

func (e *roleEnd) answering(answer []byte) func(context.Context, sp.Inbound) []byte {
	return func(_ context.Context, in sp.Inbound) []byte {
		e.put(bytes.Clone(in.Body))
		return answer
	}
}

func openRole(s setup) (end, error) {
	cfg := sp.Config{MaxMessage: limit, Logger: slog.New(slog.DiscardHandler)}
	if s.tls != nil {
		cfg.TLS = s.tls.config()
	}
	e := &roleEnd{inbox: newInbox()}
	e.ctx, e.end = context.WithCancel(context.Background())
	var err error
	if e.socket, err = roles[s.role](e, cfg, s.answer); err != nil {
		e.end()
		return nil, err
	}
	if s.listen {
		_, err = e.Listen(s.url)
	} else {
		err = e.Dial(s.url)
	}
	if err != nil {
		e.close()
		return nil, err
	}
	return e, nil
}

// connected also waits until the socket has dropped any connection that the peer has abandoned.
func (e *roleEnd) connected(ctx context.Context) error {
	for e.Stats().Pipes > 1 {
		if !await.Sleep(ctx, time.Millisecond) {
			return fmt.Errorf("more than one connection: %+v", e.Stats())
		}
	}
	return e.WaitConnected(ctx, 1)
}

func (e *roleEnd) say(ctx context.Context, body []byte) error { return e.send(ctx, body) }

// refused reports whether a message was rejected as too large. The ipc and WebSocket transports enforce the limit on
// incoming messages themselves, so there the evidence is a closed connection.
func (e *roleEnd) refused(scheme string, arrived bool) bool {
	st := e.Stats()
	if arrived && (scheme == "ipc" || scheme == "ws" || scheme == "wss") {
		made := st.Accepted + st.Dialed
		return made > 1 || made == 1 && st.Pipes == 0
	}
	return st.TooLarge > 0
}

func (e *roleEnd) close() {
	e.end()
	_ = e.Close()
	e.wg.Wait()
}
