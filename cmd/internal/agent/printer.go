package agent

import (
	"context"
	"errors"
	"log/slog"
	"strconv"
	"time"
	"unicode/utf8"

	"github.com/parley-mesh/parley/cmd/internal/api"
	"github.com/parley-mesh/parley/cmd/internal/display"
)

// shown is how many bytes of a body a line shows.
const shown = 256

// Sender returns the name of the node that sent m, or plain@ADDRESS, which is no valid node name.
func Sender(m api.Message) string {
	if m.Plain {
		return "plain@" + m.Remote
	}
	return display.Word(m.From)
}

// Line formats a message for people: time, kind, sender, topic, size and body.
// The body is quoted, so that it cannot control a terminal, and cut when it is long.
func Line(m api.Message) string {
	b := make([]byte, 0, 96+min(len(m.Body), shown))
	b = m.Time.AppendFormat(b, "2006-01-02T15:04:05.000Z07:00")
	b = append(b, ' ')
	b = append(b, m.Kind...)
	b = append(b, " from "...)
	b = append(b, Sender(m)...)
	b = append(b, ' ')
	b = append(b, display.Word(m.Topic)...)
	b = append(b, ' ')
	b = strconv.AppendInt(b, int64(len(m.Body)), 10)
	b = append(b, "B "...)
	body := m.Body
	if len(body) > shown {
		body = body[:shown]
		// Not in the middle of a character, if it is text.
		for i := len(body) - 1; i >= len(body)-utf8.UTFMax; i-- {
			if utf8.RuneStart(body[i]) {
				if !utf8.FullRune(body[i:]) {
					body = body[:i]
				}
				break
			}
		}
	}
	b = strconv.AppendQuote(b, string(body))
	if rest := len(m.Body) - len(body); rest > 0 {
		b = append(b, "… and "...)
		b = strconv.AppendInt(b, int64(rest), 10)
		b = append(b, "B more"...)
	}
	return string(b)
}

// printer prints messages one at a time. When its output blocks, as a stopped
// terminal does, callers wait no longer than their contexts.
type printer struct {
	write func(api.Message) error
	log   *slog.Logger
	lines chan line
	quit  chan struct{}
	done  chan struct{}
}

type line struct {
	msg api.Message
	err chan error // has room
}

func newPrinter(write func(api.Message) error, log *slog.Logger) *printer {
	p := &printer{write: write, log: log, lines: make(chan line), quit: make(chan struct{}), done: make(chan struct{})}
	go p.run() // ended by close
	return p
}

func (p *printer) run() {
	defer close(p.done)
	var told time.Time // at most once a minute
	for {
		select {
		case l := <-p.lines:
			err := p.write(l.msg)
			if err != nil && time.Since(told) > time.Minute {
				told = time.Now()
				p.log.Error("messages cannot be printed, and their senders are told so", "err", err)
			}
			l.err <- err
		case <-p.quit:
			return
		}
	}
}

// print returns nil when the line of m is written.
func (p *printer) print(ctx context.Context, m api.Message) error {
	l := line{msg: m, err: make(chan error, 1)}
	select {
	case p.lines <- l:
	case <-ctx.Done():
		return context.Cause(ctx)
	case <-p.quit:
		return errStopping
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

// close ends the printer. A write that is blocked keeps its goroutine until the
// process ends; close does not wait for that for longer than a second.
func (p *printer) close() {
	close(p.quit)
	select {
	case <-p.done:
	case <-time.After(time.Second):
	}
}
