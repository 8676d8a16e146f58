package cli

import (
	"context"
	"errors"

	"github.com/parley-mesh/parley/cmd/internal/display"
	"github.com/parley-mesh/parley/cmd/internal/shell"
	"github.com/parley-mesh/parley/sp"
)

// answering returns the handler that replies with a fixed body or with a command's output.
// It also applies --parallel to the socket's configuration.
func (s *spSession) answering(kind string) (func(context.Context, sp.Inbound) []byte, error) {
	command := s.String("exec")
	if command != "" && s.hasBody {
		return nil, errors.New("--exec cannot be combined with --data or --file")
	}
	if command == "" && !s.hasBody {
		s.tell("nothing is answered: give --data, --file or --exec to reply")
	}
	if command != "" {
		s.cfg.Handling = s.Int("parallel")
	}
	return func(ctx context.Context, in sp.Inbound) []byte {
		m := s.incoming(in)
		if !s.take.Take(m) {
			return nil
		}
		defer s.take.Finish()
		if command == "" {
			return s.body
		}
		reply, err := shell.Output(ctx, command, m.Body, s.cfg.MaxMessage,
			"PARLEY_KIND="+kind, "PARLEY_REMOTE="+m.From, "PARLEY_FROM="+m.Peer)
		if err != nil {
			s.say("no answer to the %s of %s: %s", kind, m.From, display.Line(err.Error()))
			return nil
		}
		return reply
	}, nil
}
