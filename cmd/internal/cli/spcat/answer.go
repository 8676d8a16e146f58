package spcat

import (
	"context"
	"errors"

	"github.com/parley-mesh/parley/cmd/internal/handler/shell"
	"github.com/parley-mesh/parley/internal/text/display"
	"github.com/parley-mesh/parley/sp"
)

// answering returns the handler that replies with a fixed body or with a command's output.
// It also applies --parallel to the socket's configuration.
func (s *socketRun) answering(kind string) (func(context.Context, sp.Inbound) []byte, error) {
	line := s.opts.exec
	if line != "" && s.hasBody {
		return nil, errors.New("--exec cannot be combined with --data or --file")
	}
	if line == "" && !s.hasBody {
		s.note("no replies will be sent; use --data, --file or --exec to reply")
	}
	if line != "" {
		s.cfg.Handling = s.opts.parallel
	}
	return func(ctx context.Context, in sp.Inbound) []byte {
		m := messageOf(in)
		if !s.intake.Take(m) {
			return nil
		}
		defer s.intake.Finish()
		if line == "" {
			return s.body
		}
		reply, err := shell.Output(ctx, line, m.Body, s.cfg.MaxMessage,
			"PARLEY_KIND="+kind, "PARLEY_REMOTE="+m.From, "PARLEY_FROM="+m.Peer)
		if err != nil {
			s.Notice("no reply sent to the %s from %s: %s", kind, m.From, display.Line(err.Error()))
			return nil
		}
		return reply
	}, nil
}
