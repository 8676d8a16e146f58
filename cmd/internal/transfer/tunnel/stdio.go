package tunnel

import (
	"context"
	"fmt"
	"io"
	"net"
)

// stdioEnd is the standard input and output of a command. Calls on those cannot be interrupted, so two goroutines
// make them. One that is blocked there ends with the process.
type stdioEnd struct {
	in    *io.PipeReader
	feed  *io.PipeWriter // of in
	out   *io.PipeWriter
	typed bool

	written  chan struct{} // closed when the output has ended
	writeErr error         // set before that

	interrupted context.Context
	cancel      context.CancelFunc
}

// Stdio returns the End for standard input and output. An orderly end of the peer closes out, if that is an io.Closer.
// It also ends an input that a person types.
func Stdio(in io.Reader, out io.Writer, typed bool) End {
	s := &stdioEnd{typed: typed, written: make(chan struct{})}
	s.interrupted, s.cancel = context.WithCancel(context.Background())
	s.in, s.feed = io.Pipe()
	go s.readInput(in)
	var output *io.PipeReader
	output, s.out = io.Pipe()
	go s.writeOutput(halfCloser(out, in), output)
	return s
}

func (s *stdioEnd) readInput(in io.Reader) {
	_, err := io.Copy(s.feed, in)
	if err != nil {
		err = fmt.Errorf("reading standard input: %w", err)
	}
	s.feed.CloseWithError(err)
}

func (s *stdioEnd) writeOutput(out io.Writer, output *io.PipeReader) {
	defer close(s.written)
	_, err := io.Copy(out, output)
	if closer, ok := out.(io.Closer); ok && err == nil {
		err = closer.Close()
	}
	if err != nil {
		s.writeErr = fmt.Errorf("writing standard output: %w", err)
		output.CloseWithError(s.writeErr)
		s.feed.CloseWithError(s.writeErr)
	}
}

func (s *stdioEnd) Read(b []byte) (int, error)  { return s.in.Read(b) }
func (s *stdioEnd) Write(b []byte) (int, error) { return s.out.Write(b) }

func (s *stdioEnd) poller() func([]byte) (int, error) { return nil }
func (s *stdioEnd) wire() net.Conn                    { return nil }
func (s *stdioEnd) lost(err error) error              { return err }

func (s *stdioEnd) closeWrite() error {
	_ = s.out.Close()
	if s.typed {
		_ = s.feed.Close()
	}
	select {
	case <-s.written:
		return s.writeErr
	case <-s.interrupted.Done():
		return context.Canceled
	}
}

// interrupt leaves standard output open. ssh would otherwise end this command before it has said why.
func (s *stdioEnd) interrupt() {
	s.cancel()
	_ = s.in.Close()
	s.out.CloseWithError(context.Canceled)
}

func (s *stdioEnd) finish(ctx context.Context, _ error) {
	s.interrupt()
	select {
	case <-s.written:
	case <-ctx.Done():
	}
}
