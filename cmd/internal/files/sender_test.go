package files

import (
	"bufio"
	"context"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/api"
)

var errAway = api.Explain(api.CodeNodeFailed, "", "b has failed; it is gone", api.Advise("start it again"), nil)

// link is an Agent whose streams end at a Receiver in this process. The node "away" accepts none.
type link struct {
	receiver *Receiver
	breaks   []int64       // each stream in turn breaks after so many bytes; -1: it is not accepted
	delay    time.Duration // before a break is noticed
	offsets  []int64       // at which the attempts began to send
	reasons  []string      // given to Retrying
}

func (l *link) Recipients(context.Context, api.Target) (api.Recipients, error) {
	return api.Recipients{Alive: []string{"away", "b"}, Unreached: map[string]api.Failure{"c": {}}}, nil
}

func (l *link) Pipe(ctx context.Context, to api.Target, _ time.Duration, in io.ReadCloser, out io.Writer, begun func(string)) error {
	if to.Node == "away" || len(l.breaks) > 0 && l.breaks[0] < 0 {
		return errAway
	}
	begun(to.Node)
	if len(l.breaks) == 0 {
		return l.receiver.serve(ctx, func(error) {}, "a", bufio.NewReader(in), out)
	}
	_ = l.receiver.serve(ctx, func(error) {}, "a", bufio.NewReader(io.LimitReader(in, l.breaks[0])), out)
	l.breaks = l.breaks[1:]
	time.Sleep(l.delay)
	return errAway
}

type noProgress struct{ io.Writer }

func (noProgress) Close() error { return nil }

var contents = strings.Repeat("0123456789", 100_000)

// newSender returns a Sender of contents over l, with a Retry of one minute.
func newSender(t *testing.T, l *link) *Sender {
	t.Helper()
	path := filepath.Join(t.TempDir(), "file")
	if err := os.WriteFile(path, []byte(contents), 0o600); err != nil {
		t.Fatal(err)
	}
	info, err := os.Stat(path)
	if err != nil {
		t.Fatal(err)
	}
	l.receiver, err = NewReceiver(t.TempDir(), slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	return &Sender{
		Agent: l, Path: path, Header: NewHeader("copy", info), Timeout: time.Second, Retry: time.Minute,
		Retrying: func(reason string) { l.reasons = append(l.reasons, reason) },
		Progress: func(offset int64) io.WriteCloser {
			l.offsets = append(l.offsets, offset)
			return noProgress{io.Discard}
		},
	}
}

func wantCopy(t *testing.T, done Done) {
	t.Helper()
	if got, err := os.ReadFile(done.Path); string(got) != contents {
		t.Errorf("%q has %d bytes of %d: %v", done.Path, len(got), len(contents), err)
	}
}

// Retry counts from the last progress, so a transfer may take longer than that.
func TestSendResumes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := &link{breaks: []int64{300_000, 300_000}, delay: time.Hour}
		r, err := newSender(t, l).Send(t.Context(), "b")
		if err != nil || r.Resumed != 2 {
			t.Fatalf("%+v, %v", r, err)
		}
		wantCopy(t, r.Done)
		if len(l.offsets) != 3 || l.offsets[1] < 290_000 || l.offsets[2] < 590_000 {
			t.Errorf("the attempts began at %v", l.offsets)
		}
	})
}

func TestSendGivesUpWithoutProgress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := &link{breaks: []int64{300_000, -1}}
		s, start := newSender(t, l), time.Now()
		r, err := s.Send(t.Context(), "b")
		if took := time.Since(start); err != errAway || !r.Begun || took < s.Retry || took > s.Retry+maxPause {
			t.Errorf("after %v: %+v, %v", took, r, err)
		}
		if want := []string{errAway.Reason}; !slices.Equal(l.reasons, want) {
			t.Errorf("reported %q, want %q", l.reasons, want)
		}
	})
}

func TestFileThatShrinksIsNotRetried(t *testing.T) {
	s := newSender(t, &link{})
	if err := os.Truncate(s.Path, 10); err != nil {
		t.Fatal(err)
	}
	if r, err := s.Send(t.Context(), "b"); err == nil || !strings.Contains(err.Error(), "shorter") || r.Resumed != 0 {
		t.Errorf("%+v, %v", r, err)
	}
}

func TestSendToGroup(t *testing.T) {
	l := &link{}
	r, err := newSender(t, l).SendToGroup(t.Context(), "@g")
	if err != nil || len(r.Copied) != 1 || len(r.Unreached) != 1 || len(l.offsets) != 0 {
		t.Fatalf("%+v, %v; progress at %v", r, err, l.offsets)
	}
	wantCopy(t, r.Copied["b"])
	if f := r.Failed["away"]; f.Outcome != api.NotDelivered || f.Code != api.CodeNodeFailed {
		t.Errorf("a member that accepts no stream: %+v", f)
	}
}
