package runner

import (
	"context"
	"time"

	"github.com/parley-mesh/parley/internal/control/api"
)

// This file implements the listener of a Runner without a command. A message counts as handled once its output has
// been flushed.

// maxAnswerDelay limits how long a slow reader of the output delays answers, because the agent takes silence for a stall.
const maxAnswerDelay = 100 * time.Millisecond

func (l *listener) print(ctx context.Context, seq uint64, m api.Message) error {
	if seq != 0 {
		l.unflushed = append(l.unflushed, seq)
	}
	if err := l.cfg.Print(m); err != nil {
		return l.answerPrinted(ctx, err)
	}
	l.finished.Add(1)
	if l.cfg.Flush == nil {
		return l.answerPrinted(ctx, nil)
	}
	if seq != 0 && time.Since(l.answered) > maxAnswerDelay {
		return l.flush(ctx)
	}
	return nil
}

func (l *listener) flush(ctx context.Context) error {
	if l.cfg.Flush == nil {
		return nil
	}
	return l.answerPrinted(ctx, l.cfg.Flush())
}

// answerPrinted answers the unflushed messages with failure, which is nil if printing succeeded. It returns failure.
func (l *listener) answerPrinted(ctx context.Context, failure error) error {
	for _, seq := range l.unflushed {
		if failure != nil {
			_ = l.send(ctx, seq, notPrinted(failure))
		} else {
			l.retry(ctx, "the reply", func(ctx context.Context) error { return l.send(ctx, seq, api.Answer{}) })
		}
	}
	l.unflushed, l.answered = l.unflushed[:0], time.Now()
	return failure
}

func notPrinted(err error) api.Answer {
	return api.Answer{Err: "the listener could not print it: " + err.Error()}
}
