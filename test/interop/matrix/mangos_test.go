//go:build integration

package matrix_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"go.nanomsg.org/mangos/v3"
	"go.nanomsg.org/mangos/v3/protocol/bus"
	"go.nanomsg.org/mangos/v3/protocol/pair"
	"go.nanomsg.org/mangos/v3/protocol/pair1"
	"go.nanomsg.org/mangos/v3/protocol/pub"
	"go.nanomsg.org/mangos/v3/protocol/pull"
	"go.nanomsg.org/mangos/v3/protocol/push"
	"go.nanomsg.org/mangos/v3/protocol/rep"
	"go.nanomsg.org/mangos/v3/protocol/req"
	"go.nanomsg.org/mangos/v3/protocol/respondent"
	"go.nanomsg.org/mangos/v3/protocol/star"
	"go.nanomsg.org/mangos/v3/protocol/sub"
	"go.nanomsg.org/mangos/v3/protocol/surveyor"
	_ "go.nanomsg.org/mangos/v3/transport/all" // registers inproc, ipc, ws and wss, for package sp too

	"github.com/parley-mesh/parley/sp"
)

var mangosSockets = map[string]func() (mangos.Socket, error){
	"req": req.NewSocket, "rep": rep.NewSocket, "push": push.NewSocket, "pull": pull.NewSocket,
	"pub": pub.NewSocket, "sub": sub.NewSocket, "surveyor": surveyor.NewSocket, "respondent": respondent.NewSocket,
	"pair": pair.NewSocket, "pair1": pair1.NewSocket, "bus": bus.NewSocket, "star": star.NewSocket,
}

type mangosEnd struct {
	inbox
	sock     mangos.Socket
	asks     bool   // it sends requests, and cannot receive before sending
	answer   []byte // nil if it does not reply
	attached chan struct{}
	wg       sync.WaitGroup
}

func openMangos(s setup) (end, error) { return newMangosEnd(s, "") }

func openMangosOnOurs(s setup) (end, error) {
	sp.RegisterTransport()
	return newMangosEnd(s, "parley+")
}

func newMangosEnd(s setup, prefix string) (end, error) {
	sock, err := mangosSockets[s.role]()
	if err != nil {
		return nil, err
	}
	e := &mangosEnd{
		inbox: newInbox(), sock: sock, asks: s.role == "req" || s.role == "surveyor", answer: s.answer,
		attached: make(chan struct{}),
	}
	if err := e.begin(s, prefix); err != nil {
		_ = sock.Close()
		return nil, err
	}
	if !e.asks {
		e.wg.Go(e.read)
	}
	return e, nil
}

func (e *mangosEnd) begin(s setup, prefix string) error {
	var once sync.Once
	e.sock.SetPipeEventHook(func(event mangos.PipeEvent, _ mangos.Pipe) {
		if event == mangos.PipeEventAttached {
			once.Do(func() { close(e.attached) })
		}
	})
	set := func(name string, value any) error {
		err := e.sock.SetOption(name, value)
		if errors.Is(err, mangos.ErrBadOption) {
			return nil // not every protocol has it
		}
		return err
	}
	err := errors.Join(
		set(mangos.OptionMaxRecvSize, 0),
		set(mangos.OptionSurveyTime, time.Minute),
		set(mangos.OptionReconnectTime, 10*time.Millisecond),
		set(mangos.OptionMaxReconnectTime, 100*time.Millisecond),
	)
	if s.role == "sub" {
		err = errors.Join(err, e.sock.SetOption(mangos.OptionSubscribe, ""))
	}
	if err != nil {
		return err
	}
	options := map[string]any{}
	if s.tls != nil {
		options[mangos.OptionTLSConfig] = s.tls.config()
	}
	if s.listen {
		l, err := e.sock.NewListener(prefix+s.url, options)
		if err != nil {
			return err
		}
		return l.Listen()
	}
	options[mangos.OptionDialAsynch] = true
	return e.sock.DialOptions(prefix+s.url, options)
}

// read receives until the socket is closed. On a send-only socket it returns immediately.
func (e *mangosEnd) read() {
	for {
		body, err := e.sock.Recv()
		if err != nil {
			return
		}
		e.put(body)
		if e.answer != nil && e.sock.Send(e.answer) != nil {
			return
		}
	}
}

func (e *mangosEnd) connected(ctx context.Context) error {
	select {
	case <-e.attached:
		return nil
	case <-ctx.Done():
		return fmt.Errorf("mangos is not connected: %w", ctx.Err())
	}
}

func (e *mangosEnd) say(_ context.Context, body []byte) error {
	if err := e.sock.Send(body); err != nil {
		return err
	}
	if e.asks {
		e.wg.Go(e.read)
	}
	return nil
}

func (e *mangosEnd) close() {
	_ = e.sock.Close()
	e.wg.Wait()
}
