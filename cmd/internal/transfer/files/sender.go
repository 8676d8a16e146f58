package files

import (
	"bufio"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"runtime"
	"sync"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/control/api"
)

type Agent interface {
	Pipe(ctx context.Context, to api.SendOptions, within time.Duration, in io.ReadCloser, out io.Writer, begun func(node string)) error
	Recipients(ctx context.Context, to api.SendOptions) (api.Recipients, error)
}

type Sender struct {
	Agent  Agent
	Path   string // the local file
	Header Header

	Wait    bool          // wait for the receiver to join, within Timeout
	Timeout time.Duration // for opening a stream
	Retry   time.Duration // give up after this long without progress, not counting time suspended

	// The callbacks may be nil. SendToGroup calls them concurrently.

	// Retrying is called when a failed attempt will be retried: once for each new reason, and every 30 seconds while
	// the reason stays the same. left is what remains of Retry.
	Retrying func(reason string, left time.Duration)
	// Waiting is called when an attempt has made no progress for ten seconds but continues.
	Waiting func(reason string)
	// Progress is called five times a second while a stream is open, and when the transfer has succeeded.
	Progress func(Progress)
}

func NewHeader(name string, info fs.FileInfo) Header {
	h := Header{Name: name, Size: info.Size(), Modified: info.ModTime().UTC(), Mode: info.Mode().Perm(), CanCompare: true, WantsReports: true}
	if runtime.GOOS == "windows" {
		h.Mode = 0 // on Windows, every file appears world-readable
	}
	return h
}

type Result struct {
	Done         // set if the transfer succeeded
	Started bool // the receiver has accepted a stream, so it may have the file even after an error
	Resumed int  // attempts after the first
}

const (
	minBackoff = 200 * time.Millisecond
	maxBackoff = 2 * time.Second
)

type transfer struct {
	*Sender
	Result
	node    string
	tracker *tracker
}

// Send sends the file to node, and returns nil once it is verified and on disk there. An interrupted transfer is
// resumed until it has made no progress for s.Retry. Every error is an *api.Fault.
func (s *Sender) Send(ctx context.Context, node string) (Result, error) { return s.send(ctx, node, 1) }

// send implements Send. nodes is the total number of recipients, for progress reports.
func (s *Sender) send(ctx context.Context, node string, nodes int) (Result, error) {
	t := &transfer{Sender: s, node: node, tracker: newTracker(node, nodes)}
	pause := await.Backoff{Min: minBackoff, Max: maxBackoff}
	var reported api.Code
	var reportedAt time.Time
	for {
		err := t.attempt(ctx)
		if err == nil {
			t.reportDone()
			return t.Result, nil
		}
		advanced, stuck := t.tracker.end()
		if advanced {
			reported = ""
			pause.Reset()
		}
		f, ok := errors.AsType[*api.Fault](err)
		if !ok || !retryable(f.Code) || !t.Started || ctx.Err() != nil || stuck > s.Retry {
			return t.Result, err
		}
		if s.Retrying != nil && (f.Code != reported || time.Since(reportedAt) >= retryNotice) {
			s.Retrying(cmp.Or(f.Reason, f.Message), s.Retry-stuck) // a fault without advice may have no Reason
			reported, reportedAt = f.Code, time.Now()
		}
		if !pause.Sleep(ctx) {
			return t.Result, err
		}
		t.Resumed++
	}
}

func (t *transfer) reportDone() {
	if t.Progress != nil {
		t.tracker.note(Report{StepCopying, t.Header.Size})
		t.Progress(t.tracker.progress())
	}
}

// retryable reports whether a failure may be temporary, as when a node restarts.
func retryable(code api.Code) bool {
	switch code {
	case api.CodeNoReply, api.CodeTimeout, api.CodeNodeFailed, api.CodeNodeLeft,
		api.CodeUnknownNode, api.CodeNoService, api.CodeNoListener, api.CodeBusy:
		return true
	}
	return false
}

var errStreamEnded = errors.New("the stream is closed")

// attempt opens one stream and sends the bytes that the receiver lacks.
func (t *transfer) attempt(ctx context.Context) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	t.tracker.begin()
	outgoing, toReceiver := io.Pipe()
	fromReceiver, incoming := io.Pipe()

	// These goroutines exit when the stream ends, and are waited for below.
	var helpers sync.WaitGroup
	var exchangeErr, openErr, idleErr error
	answers := &answers{lines: make(chan answer, maxAnswers)}
	helpers.Go(func() { answers.read(fromReceiver, t.tracker, t.Header.Size) })
	helpers.Go(func() {
		exchangeErr = t.exchange(ctx, toReceiver, answers)
		if exchangeErr != nil {
			_ = toReceiver.CloseWithError(exchangeErr)
			cancel(exchangeErr)
		}
	})
	helpers.Go(func() {
		openErr = t.superviseOpening(ctx)
		if openErr != nil {
			cancel(errStreamEnded)
		}
	})
	begun := func(string) {
		t.Started = true
		t.tracker.opened()
		helpers.Go(func() {
			idleErr = t.supervise(ctx)
			if idleErr != nil {
				cancel(errStreamEnded)
				_ = outgoing.CloseWithError(errStreamEnded)
			}
		})
	}

	to := api.SendOptions{Node: t.node, Topic: Topic, Wait: t.Wait}
	streamErr := t.Agent.Pipe(ctx, to, t.Timeout, outgoing, incoming, begun)
	cancel(errStreamEnded)
	_ = outgoing.CloseWithError(errStreamEnded)
	_ = incoming.CloseWithError(errStreamEnded)
	helpers.Wait()

	cutOff := errors.Is(exchangeErr, errStreamEnded) || errors.Is(exchangeErr, io.ErrClosedPipe) || errors.Is(exchangeErr, io.ErrUnexpectedEOF)
	switch {
	case exchangeErr == nil:
		return nil // the receiver confirmed the file, so a later stream error does not matter
	case !cutOff:
		return api.NewFault(api.CodeUsage, "", "cannot send the file: "+exchangeErr.Error(), nil)
	case openErr != nil:
		return openErr
	case idleErr != nil:
		return idleErr
	case streamErr != nil:
		return streamErr
	}
	return api.NewFault(api.CodeNoReply, "", "the receiver closed the transfer early; see its log for details", exchangeErr)
}

// maxAnswers is the number of lines that a receiver writes apart from Reports: two Offsets and Done.
const maxAnswers = 3

// answers reads the receiver's lines continuously, because Reports arrive while the sender is writing.
type answers struct {
	lines chan answer // all lines except Reports; closed after err is set
	err   error
}

func (a *answers) read(r io.Reader, t *tracker, size int64) {
	lines := bufio.NewReader(r)
	for a.err == nil {
		var line answer
		a.err = ReadLine(lines, &line)
		switch {
		case a.err != nil:
		case line.Report != nil:
			t.note(Report{line.Report.Step, min(max(line.Report.Bytes, 0), size)})
		case len(a.lines) == cap(a.lines):
			a.err = errors.New("the receiver sent more data than the protocol allows")
		default:
			a.lines <- line
		}
	}
	close(a.lines)
	_, _ = io.Copy(io.Discard, r)
}

func (a *answers) next() (answer, error) {
	line, ok := <-a.lines
	if !ok {
		return line, a.err
	}
	return line, nil
}

// exchange is the sender's side of the protocol. It closes w after the last byte.
func (t *transfer) exchange(ctx context.Context, w io.WriteCloser, answers *answers) error {
	file, err := os.Open(t.Sender.Path)
	if err != nil {
		return err
	}
	defer file.Close()
	at, err := t.negotiateOffset(ctx, file, w, answers)
	if err != nil {
		return err
	}

	// The checksum covers the bytes that the receiver already has, too.
	sum, in := sha256.New(), contextReader{ctx, file}
	if _, err := io.CopyN(t.checking(sum), in, at.Offset); err == io.EOF {
		return fmt.Errorf("%s was truncated: %w", file.Name(), err)
	} else if err != nil {
		return err
	}
	if err := t.sendRest(io.MultiWriter(sum, w), in, at); err != nil {
		return err
	}
	if _, err := w.Write(sum.Sum(nil)); err != nil {
		return err
	}
	_ = w.Close() // close before reading the answer, to save a round trip

	last, err := answers.next()
	if err != nil {
		return err
	}
	if want := hex.EncodeToString(sum.Sum(nil)); last.SHA256 != want {
		return fmt.Errorf("the receiver's copy has the SHA-256 %s, but the local file has %s", last.SHA256, want)
	}
	t.Done = last.Done
	return nil
}

// checking wraps sum so that hashed bytes count as progress, because hashing a large file takes minutes.
func (t *transfer) checking(sum io.Writer) io.Writer {
	return io.MultiWriter(sum, &counter{t.tracker, Report{Step: StepChecking}})
}

func (t *transfer) negotiateOffset(ctx context.Context, file io.ReaderAt, w io.Writer, answers *answers) (Offset, error) {
	if err := WriteLine(w, t.Header); err != nil {
		return Offset{}, err
	}
	line, err := answers.next()
	if err != nil {
		return Offset{}, err
	}
	if line.Compare {
		sum := sha256.New()
		if _, err := io.Copy(t.checking(sum), contextReader{ctx, io.NewSectionReader(file, 0, t.Header.Size)}); err != nil {
			return Offset{}, err
		}
		if _, err := w.Write(sum.Sum(nil)); err != nil {
			return Offset{}, err
		}
		line, err = answers.next()
		if err != nil {
			return Offset{}, err
		}
	}
	at := line.Offset
	if at.Offset < 0 || at.Offset > t.Header.Size {
		return Offset{}, fmt.Errorf("the receiver claims to have %d of %d bytes", at.Offset, t.Header.Size)
	}
	return at, nil
}

func (t *transfer) sendRest(w io.Writer, in io.Reader, at Offset) error {
	t.tracker.note(Report{StepCopying, at.Offset})
	rest := t.Header.Size - at.Offset
	n, err := io.CopyBuffer(w, io.LimitReader(in, rest), make([]byte, 256<<10))
	if err == nil && n < rest {
		return fmt.Errorf("%s was truncated during the transfer", t.Sender.Path)
	}
	return err
}
