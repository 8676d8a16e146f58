package agent

import (
	"context"
	"errors"
	"log/slog"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/agent/hub"
	"github.com/parley-mesh/parley/internal/control/api"
)

// printer prints messages one at a time. If the output blocks, for example on a stopped terminal, callers return when
// their contexts are done.
type printer struct {
	write func(api.Message) error
	log   *slog.Logger
	lines chan line
	quit  chan struct{}
	done  chan struct{}
}

type line struct {
	msg api.Message
	err chan error
}

func newPrinter(write func(api.Message) error, log *slog.Logger) *printer {
	p := &printer{write: write, log: log, lines: make(chan line), quit: make(chan struct{}), done: make(chan struct{})}
	go p.run() // stopped by close
	return p
}

func (p *printer) run() {
	defer close(p.done)
	var lastLogged time.Time
	for {
		select {
		case l := <-p.lines:
			err := p.write(l.msg)
			if err != nil && time.Since(lastLogged) > time.Minute {
				lastLogged = time.Now()
				p.log.Error("cannot print messages; their senders get an error", "err", err)
			}
			l.err <- err
		case <-p.quit:
			return
		}
	}
}

func (p *printer) print(ctx context.Context, m api.Message) error {
	l := line{msg: m, err: make(chan error, 1)}
	select {
	case p.lines <- l:
	case <-ctx.Done():
		return context.Cause(ctx)
	case <-p.quit:
		return hub.ErrStopping
	}
	select {
	case err := <-l.err:
		if err != nil {
			return errors.New("the agent could not print it: " + err.Error())
		}
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// close abandons a write that is still blocked after a second.
func (p *printer) close() {
	close(p.quit)
	select {
	case <-p.done:
	case <-time.After(time.Second):
	}
}
