package runner

import (
	"context"

	"github.com/parley-mesh/parley/cmd/internal/api"
)

// This file has the session of a Runner without a command. A message counts as handled once its output has left the process.

// print prints a message. seq is 0 if the message needs no answer.
func (s *session) print(ctx context.Context, seq uint64, m api.Message) error {
	if seq != 0 {
		s.unflushed = append(s.unflushed, seq)
	}
	if err := s.cfg.Print(m); err != nil {
		return s.answerPrinted(ctx, err)
	}
	s.finished.Add(1)
	if s.cfg.Flush == nil {
		return s.answerPrinted(ctx, nil)
	}
	return nil
}

// flush writes the printed messages out, and then answers them.
func (s *session) flush(ctx context.Context) error {
	if s.cfg.Flush == nil {
		return nil
	}
	return s.answerPrinted(ctx, s.cfg.Flush())
}

// answerPrinted answers the unflushed messages with the result of their output, and returns that.
func (s *session) answerPrinted(ctx context.Context, failure error) error {
	for _, seq := range s.unflushed {
		if failure != nil {
			_ = s.send(ctx, seq, notPrinted(failure)) // the stream ends
		} else {
			s.retry(ctx, "the answer", func(ctx context.Context) error { return s.send(ctx, seq, api.Answer{}) })
		}
	}
	s.unflushed = s.unflushed[:0]
	return failure
}

func notPrinted(err error) api.Answer {
	return api.Answer{Err: "the listener could not print it: " + err.Error()}
}
