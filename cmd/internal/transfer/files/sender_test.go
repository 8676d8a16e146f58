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

	"github.com/parley-mesh/parley/internal/control/api"
)

var errAway = api.Explain(api.CodeNodeFailed, "", "b has failed; it is gone", api.Advise("start it again"), nil)

// link is an Agent whose streams end at a Receiver in this process. The node "away" accepts none.
type link struct {
	receiver *Receiver
	breaks   []int64       // successive streams break after this many bytes; -1 refuses the stream
	delay    time.Duration // before a break is noticed
	rate     int           // bytes per second; 0 means no limit
	stallAt  int64         // if not 0, the link stalls after this many bytes
	mute     bool          // the receiver's output is dropped
	carried  int64         // total bytes in all streams
	progress []Progress    // given to Progress
	notices  []string      // given to Waiting
	reasons  []string      // given to Retrying
}

func (l *link) Recipients(context.Context, api.SendOptions) (api.Recipients, error) {
	return api.Recipients{Alive: []string{"away", "b"}, Unreached: map[string]api.Failure{"c": {}}}, nil
}

func (l *link) Pipe(ctx context.Context, to api.SendOptions, _ time.Duration, in io.ReadCloser, out io.Writer, begun func(string)) error {
	if to.Node == "away" || len(l.breaks) > 0 && l.breaks[0] < 0 {
		return errAway
	}
	begun(to.Node)
	defer context.AfterFunc(ctx, func() { in.Close() })()
	var r io.Reader = &linkReader{l, ctx, bufio.NewReaderSize(in, 1<<20)} // an agent buffers that much
	if l.mute {
		out = io.Discard
	}
	if len(l.breaks) == 0 {
		return l.receiver.serve(ctx, func(error) {}, "a", bufio.NewReader(r), out)
	}
	_ = l.receiver.serve(ctx, func(error) {}, "a", bufio.NewReader(io.LimitReader(r, l.breaks[0])), out)
	l.breaks = l.breaks[1:]
	time.Sleep(l.delay)
	return errAway
}

// linkReader applies the link's faults to the data that the receiver reads.
type linkReader struct {
	*link
	ctx context.Context
	r   io.Reader
}

func (l *linkReader) Read(b []byte) (int, error) {
	if l.stallAt > 0 && l.carried >= l.stallAt {
		<-l.ctx.Done()
		return 0, l.ctx.Err()
	}
	n, err := l.r.Read(b[:min(len(b), 8<<10)])
	if l.rate > 0 {
		time.Sleep(time.Duration(n) * time.Second / time.Duration(l.rate))
	}
	l.carried += int64(n)
	return n, err
}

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
		Retrying: func(reason string, _ time.Duration) { l.reasons = append(l.reasons, reason) },
		Waiting:  func(reason string) { l.notices = append(l.notices, reason) },
		Progress: func(p Progress) { l.progress = append(l.progress, p) },
	}
}

func wantCopy(t *testing.T, done Done) {
	t.Helper()
	if got, err := os.ReadFile(done.Path); string(got) != contents {
		t.Errorf("%q has %d bytes, want %d: %v", done.Path, len(got), len(contents), err)
	}
}

// The retry timeout restarts whenever a transfer makes progress, so the whole transfer may take longer than the
// timeout.
func TestSendResumes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := &link{breaks: []int64{300_000, 300_000}, rate: 10_000, delay: 40 * time.Second}
		r, err := newSender(t, l).Send(t.Context(), "b")
		if err != nil || r.Resumed != 2 {
			t.Fatalf("got %+v, %v; want success after 2 resumptions", r, err)
		}
		wantCopy(t, r.Done)
		if l.carried > int64(len(contents))+20_000 {
			t.Errorf("sent %d bytes, want about %d", l.carried, len(contents))
		}
	})
}

// At 200 kbit/s, the agent's buffer holds 40 s of the file. Progress must count the bytes that the receiver has.
func TestSlowTransferReportsProgressAndCompletes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := &link{rate: 25_000}
		s := newSender(t, l)
		s.Retry = 2 * time.Second
		r, err := s.Send(t.Context(), "b")
		if err != nil || r.Resumed != 0 || len(l.notices) != 0 {
			t.Fatalf("got %+v, %v and the notices %q, want success without retries or notices", r, err, l.notices)
		}
		wantCopy(t, r.Done)
		for i, p := range l.progress {
			arrived := int64(i+1) * int64(l.rate) / int64(time.Second/progressInterval)
			if p.Bytes > arrived+1000 || p.Bytes < arrived-int64(l.rate) || p.Idle > time.Second {
				t.Fatalf("got %+v, want about %d bytes", p, arrived)
			}
		}
	})
}

func TestRetryBoundsAnAttemptWithoutProgress(t *testing.T) {
	for reason, l := range map[string]*link{
		"b has reported no progress for":                         {rate: 100_000, stallAt: 100_000},
		"b has accepted the transfer, but has not responded for": {mute: true},
	} {
		synctest.Test(t, func(t *testing.T) {
			s, start := newSender(t, l), time.Now()
			_, err := s.Send(t.Context(), "b")
			if took := time.Since(start); err == nil || !strings.Contains(err.Error(), reason+" 1m0s") || took > s.Retry+2*time.Second {
				t.Errorf("after %v: got %v, want %q within Retry", took, err, reason)
			}
			if want := []string{reason + " 10s"}; !slices.Equal(l.notices, want) {
				t.Errorf("the notices are %q, want %q", l.notices, want)
			}
		})
	}
}

func TestSendGivesUpWithoutProgress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := &link{breaks: []int64{300_000, -1}}
		s, start := newSender(t, l), time.Now()
		r, err := s.Send(t.Context(), "b")
		if took := time.Since(start); err != errAway || !r.Started || took < s.Retry || took > s.Retry+maxBackoff {
			t.Errorf("after %v: got %+v, %v; want errAway after Retry", took, r, err)
		}
		if want := []string{errAway.Reason, errAway.Reason}; !slices.Equal(l.reasons, want) {
			t.Errorf("reported %q, want %q", l.reasons, want)
		}
	})
}

// A blocking callback simulates a suspension of the sender.
func TestSuspendedTimeDoesNotCountTowardRetry(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := &link{breaks: []int64{300_000, -1}}
		s := newSender(t, l)
		slept := false
		s.Retrying = func(string, time.Duration) {
			if slept {
				l.breaks = nil // the receiver is back
				return
			}
			time.Sleep(time.Hour)
			slept = true
		}
		r, err := s.Send(t.Context(), "b")
		if err != nil || !slept {
			t.Fatalf("got %+v, %v; want success after the suspension", r, err)
		}
		wantCopy(t, r.Done)
	})
}

// stoppedAgent never answers.
type stoppedAgent struct{ Agent }

func (stoppedAgent) Pipe(ctx context.Context, _ api.SendOptions, _ time.Duration, _ io.ReadCloser, _ io.Writer, _ func(string)) error {
	<-ctx.Done()
	return api.NewFault(api.CodeCanceled, "", "interrupted", ctx.Err())
}

func TestStoppedAgentEndsTheTransfer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := &link{}
		s, start := newSender(t, l), time.Now()
		s.Agent, s.Timeout = stoppedAgent{}, 5*time.Second
		_, err := s.Send(t.Context(), "b")
		if took := time.Since(start); err == nil || !strings.Contains(err.Error(), "the local agent does not respond, and may be stopped or overloaded") || took > 16*time.Second {
			t.Errorf("after %v: got %v, want an unresponsive agent within 16s", took, err)
		}
		if want := []string{"no stream to b has opened for 10s"}; !slices.Equal(l.notices, want) {
			t.Errorf("the notices are %q, want %q", l.notices, want)
		}
	})
}

func TestFileThatShrinksIsNotRetried(t *testing.T) {
	s := newSender(t, &link{})
	if err := os.Truncate(s.Path, 10); err != nil {
		t.Fatal(err)
	}
	if r, err := s.Send(t.Context(), "b"); err == nil || !strings.Contains(err.Error(), "truncated") || r.Resumed != 0 {
		t.Errorf("got %+v, %v; want a truncation error without a retry", r, err)
	}
}

func TestSendToGroup(t *testing.T) {
	l := &link{}
	r, err := newSender(t, l).SendToGroup(t.Context(), "@g")
	if err != nil || len(r.Copied) != 1 || len(r.Unreached) != 1 || l.progress[0].Nodes != 2 {
		t.Fatalf("got %+v, %v and the progress %v, want 1 copied and 1 unreached", r, err, l.progress)
	}
	wantCopy(t, r.Copied["b"])
	if f := r.Failed["away"]; f.Outcome != api.NotDelivered || f.Code != api.CodeNodeFailed {
		t.Errorf("a member that refuses the stream: got %+v, want NotDelivered", f)
	}
}

func TestTimeKeptIsSetOnlyIfTheReceiverConfirms(t *testing.T) {
	past := time.Date(1999, 2, 3, 4, 5, 6, 0, time.UTC)
	for name, c := range map[string]struct {
		modified    time.Time
		asked, kept bool
	}{
		"asked":               {modified: past, asked: true, kept: true},
		"not asked":           {modified: past},
		"beyond the system's": {modified: past.AddDate(7000, 0, 0), asked: true},
	} {
		t.Run(name, func(t *testing.T) {
			s := newSender(t, &link{})
			s.Header.Modified, s.Header.KeepTime = c.modified, c.asked
			for range 2 { // the second time the receiver finds the file
				r, err := s.Send(t.Context(), "b")
				if err != nil || r.TimeKept != c.kept || hasTime(r.Path, c.modified) != c.kept {
					t.Fatalf("got %+v, %v; want TimeKept=%v", r, err, c.kept)
				}
				wantCopy(t, r.Done)
			}
		})
	}
}
