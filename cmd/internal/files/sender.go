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
	"time"

	"github.com/parley-mesh/parley/cmd/internal/api"
	"github.com/parley-mesh/parley/internal/await"
)

// Agent is the part of api.Agent that a Sender uses.
type Agent interface {
	Pipe(ctx context.Context, to api.Target, within time.Duration, in io.ReadCloser, out io.Writer, begun func(node string)) error
	Recipients(ctx context.Context, to api.Target) (api.Recipients, error)
}

// Sender sends one file through an agent.
type Sender struct {
	Agent  Agent
	Path   string // of the file on this machine
	Header Header

	Wait    bool          // wait for the receiver to join, within Timeout
	Timeout time.Duration // for opening a stream
	Retry   time.Duration // an interrupted transfer is given up after this long without progress

	// Retrying, if not nil, is called when an attempt has failed for a new reason and another will follow.
	// SendToGroup calls it concurrently.
	Retrying func(reason string)
	// Progress, if not nil, is called when an attempt begins to send at offset. Its result gets a copy
	// of the bytes, and is closed when the attempt ends. SendToGroup does not call it.
	Progress func(offset int64) io.WriteCloser
}

// NewHeader returns the Header for a file that is to be called name at the receiver.
func NewHeader(name string, info fs.FileInfo) Header {
	h := Header{Name: name, Size: info.Size(), Modified: info.ModTime().UTC(), Mode: info.Mode().Perm(), CanCompare: true}
	if runtime.GOOS == "windows" {
		h.Mode = 0 // every file there claims to be readable by all
	}
	return h
}

// Result describes the transfer to one node.
type Result struct {
	Done         // set if the transfer succeeded
	Begun   bool // the receiver has accepted a stream, so it may have the file even after an error
	Resumed int  // attempts after the first
}

// Pauses between attempts.
const (
	minPause = 200 * time.Millisecond
	maxPause = 2 * time.Second
)

// transfer is the state of one Send.
type transfer struct {
	*Sender
	Result
	node      string
	confirmed int64 // highest offset that the receiver has reported
	sent      int64 // highest offset sent
}

// Send returns nil when node has the file, verified and on disk. It resumes a transfer that has begun,
// until there was no progress for s.Retry. Every error is an *api.Fault.
func (s *Sender) Send(ctx context.Context, node string) (Result, error) {
	t := &transfer{Sender: s, node: node}
	pause := await.Backoff{Min: minPause, Max: maxPause}
	lastProgress := time.Now()
	var reported api.Code
	for {
		confirmed, sent := t.confirmed, t.sent
		err := t.attempt(ctx)
		if err == nil {
			return t.Result, nil
		}
		if t.confirmed > confirmed || t.sent > sent {
			lastProgress = time.Now()
			reported = ""
			pause.Reset()
		}
		f, ok := errors.AsType[*api.Fault](err)
		if !ok || !retryable(f.Code) || !t.Begun || ctx.Err() != nil || time.Since(lastProgress) > s.Retry {
			return t.Result, err
		}
		if f.Code != reported && s.Retrying != nil {
			s.Retrying(cmp.Or(f.Reason, f.Message)) // agents of earlier releases send no Reason
		}
		reported = f.Code
		if !pause.Sleep(ctx) {
			return t.Result, err
		}
		t.Resumed++
	}
}

// retryable reports whether a failure can end by itself, as when a node restarts.
func retryable(code api.Code) bool {
	switch code {
	case api.CodeNoReply, api.CodeTimeout, api.CodeNodeFailed, api.CodeNodeLeft,
		api.CodeUnknownNode, api.CodeNoService, api.CodeNoListener, api.CodeBusy:
		return true
	}
	return false
}

var errStreamEnded = errors.New("the stream has ended")

// attempt opens one stream and sends the bytes that the receiver lacks.
func (t *transfer) attempt(ctx context.Context) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	outgoing, toReceiver := io.Pipe()
	fromReceiver, incoming := io.Pipe()
	exchanged := make(chan error, 1)
	go func() { // waited for below
		err := t.exchange(ctx, toReceiver, bufio.NewReader(fromReceiver))
		_ = toReceiver.CloseWithError(err) // nil is EOF
		if err != nil {
			cancel(err)
		}
		_, _ = io.Copy(io.Discard, fromReceiver)
		exchanged <- err
	}()
	to := api.Target{Node: t.node, Topic: Topic, Wait: t.Wait}
	streamErr := t.Agent.Pipe(ctx, to, t.Timeout, outgoing, incoming, func(string) { t.Begun = true })
	cancel(errStreamEnded)
	_ = outgoing.CloseWithError(errStreamEnded)
	_ = incoming.CloseWithError(errStreamEnded)

	err := <-exchanged
	cutOff := errors.Is(err, errStreamEnded) || errors.Is(err, io.ErrClosedPipe) || errors.Is(err, io.ErrUnexpectedEOF)
	switch {
	case err != nil && !cutOff:
		return api.NewFault(api.CodeUsage, "", "the file could not be sent: "+err.Error(), nil)
	case streamErr != nil:
		return streamErr
	case err != nil:
		return api.NewFault(api.CodeNoReply, "", "the receiver ended the transfer early; its log may tell more", err)
	}
	return nil
}

// exchange is the sender's side of the protocol.
func (t *transfer) exchange(ctx context.Context, w io.Writer, answers *bufio.Reader) error {
	file, err := os.Open(t.Sender.Path)
	if err != nil {
		return err
	}
	defer file.Close()
	offset, err := t.negotiateOffset(ctx, file, w, answers)
	if err != nil {
		return err
	}
	t.confirmed = max(t.confirmed, offset)

	// The checksum covers the bytes that the receiver already has, too.
	sum, in := sha256.New(), contextReader{ctx, file}
	if _, err := io.CopyN(sum, in, offset); err == io.EOF {
		return fmt.Errorf("%s has become shorter: %w", file.Name(), err)
	} else if err != nil {
		return err
	}
	n, err := t.sendRest(io.MultiWriter(sum, w), in, offset)
	t.sent = max(t.sent, offset+n)
	if err != nil {
		return err
	}
	if offset+n != t.Header.Size {
		return fmt.Errorf("%s has become shorter while it was sent", file.Name())
	}

	if _, err := w.Write(sum.Sum(nil)); err != nil {
		return err
	}
	if err := ReadLine(answers, &t.Done); err != nil {
		return err
	}
	if want := hex.EncodeToString(sum.Sum(nil)); t.SHA256 != want {
		return fmt.Errorf("the receiver has a file whose SHA-256 is %s, and this one's is %s", t.SHA256, want)
	}
	return nil
}

// negotiateOffset announces the file and returns how many of its bytes the receiver has.
func (t *transfer) negotiateOffset(ctx context.Context, file io.ReaderAt, w io.Writer, answers *bufio.Reader) (int64, error) {
	if err := WriteLine(w, t.Header); err != nil {
		return 0, err
	}
	var at Offset
	if err := ReadLine(answers, &at); err != nil {
		return 0, err
	}
	if at.Compare {
		sum := sha256.New()
		if _, err := io.Copy(sum, contextReader{ctx, io.NewSectionReader(file, 0, t.Header.Size)}); err != nil {
			return 0, err
		}
		if _, err := w.Write(sum.Sum(nil)); err != nil {
			return 0, err
		}
		if err := ReadLine(answers, &at); err != nil {
			return 0, err
		}
	}
	if at.Offset < 0 || at.Offset > t.Header.Size {
		return 0, fmt.Errorf("the receiver says that it has %d bytes of %d", at.Offset, t.Header.Size)
	}
	return at.Offset, nil
}

// sendRest copies the bytes after offset from in to w, and reports the progress.
func (t *transfer) sendRest(w io.Writer, in io.Reader, offset int64) (int64, error) {
	if t.Progress != nil {
		progress := t.Progress(offset)
		defer progress.Close()
		w = io.MultiWriter(progress, w)
	}
	return io.CopyBuffer(w, io.LimitReader(in, t.Header.Size-offset), make([]byte, 256<<10))
}
