package runner

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/internal/control/api"
)

// script is a Source that yields fixed events and records the answers.
type script struct {
	Source
	records []api.ListenerEvent
	steps   []string
	reports atomic.Int32
}

func (s *script) Listen(context.Context, api.ListenOptions) iter.Seq2[api.ListenerEvent, error] {
	return func(yield func(api.ListenerEvent, error) bool) {
		for _, rec := range s.records {
			if !yield(rec, nil) {
				return
			}
		}
	}
}

func (s *script) Answer(_ context.Context, _ string, seq uint64, a api.Answer) error {
	s.steps = append(s.steps, fmt.Sprint("answer ", seq, " ", a.Err == ""))
	return nil
}

func (s *script) Report(context.Context, string, api.ListenerReport) error {
	s.reports.Add(1)
	return nil
}

func TestPrintedMessagesAreAnsweredAfterTheFlush(t *testing.T) {
	synctest.Test(t, testAnswersAfterTheFlush)
}

func testAnswersAfterTheFlush(t *testing.T) {
	message := func(seq uint64) api.ListenerEvent {
		return api.ListenerEvent{Type: api.ListenerMessage, Seq: seq, Message: new(api.Message)}
	}
	records := []api.ListenerEvent{{Type: api.ListenerAttached}, message(1), message(0), {Type: api.ListenerIdle}, message(0), {Type: api.ListenerEnd}}
	for failure, want := range map[error][]string{
		nil:                     {"print", "print", "flush", "answer 1 true", "print", "flush"},
		errors.New("disk full"): {"print", "print", "flush", "answer 1 false"},
	} {
		s := &script{records: records}
		step := func(name string, err error) error {
			s.steps = append(s.steps, name)
			return err
		}
		r := Start(Spec{}, Config{
			Attached: func(string) {},
			Print:    func(api.Message) error { return step("print", nil) },
			Flush:    func() error { return step("flush", failure) },
		})
		if err := r.Serve(t.Context(), s); err != failure || !slices.Equal(s.steps, want) {
			t.Errorf("got %v after %q, want %q", err, s.steps, want)
		}
	}
}

// The agent stops waiting for a subscriber that does not answer, so a slow output must not postpone the answers until
// the listener is idle.
func TestSlowOutputIsAnsweredAsItProgresses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		message := api.ListenerEvent{Type: api.ListenerMessage, Seq: 1, Message: new(api.Message)}
		s := &script{records: []api.ListenerEvent{{Type: api.ListenerAttached}, message, message, {Type: api.ListenerEnd}}}
		r := Start(Spec{}, Config{
			Attached: func(string) {},
			Flush:    func() error { return nil },
			Print: func(api.Message) error {
				time.Sleep(time.Second)
				s.steps = append(s.steps, "print")
				return nil
			},
		})
		if err, want := r.Serve(t.Context(), s), []string{"print", "answer 1 true", "print", "answer 1 true"}; err != nil || !slices.Equal(s.steps, want) {
			t.Errorf("got %v after %q, want %q", err, s.steps, want)
		}
	})
}

func TestRejectedReportIsSentAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		rejection := api.ListenerEvent{Type: api.ListenerWarning, Warning: "too many groups"}
		source := &script{}
		var warnings atomic.Int32
		r := &Runner{cfg: Config{Attached: func(string) {}, Warn: func(string) { warnings.Add(1) }}}
		r.pool = newPool(r.cfg, nil)
		defer r.Close()
		l := newListener(r, source)
		ctx, cancel := context.WithCancel(t.Context())
		defer l.tasks.Wait()
		defer cancel()
		for i, rec := range []api.ListenerEvent{{Type: api.ListenerAttached}, rejection, rejection} {
			_ = l.handleEvent(ctx, rec)
			time.Sleep(time.Minute)
			if got := source.reports.Load(); int(got) != i+1 {
				t.Errorf("got %d reports after event %d, want one for each event", got, i)
			}
		}
		if warnings.Load() != 1 {
			t.Errorf("got %d warnings, want 1", warnings.Load())
		}
	})
}
