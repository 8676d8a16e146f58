package tunnel

import (
	"context"
	"fmt"
	"io"
	"net"
)

// stdioEnd is a command's standard input and output. Calls on them cannot be interrupted, so they run in two
// goroutines, which may stay blocked until the process exits.
type stdioEnd struct {
	in    *io.PipeReader
	feed  *io.PipeWriter // the write side of in
	out   *io.PipeWriter
	typed bool

	written  chan struct{} // closed when the output has ended
	writeErr error         // set before written is closed

	interrupted context.Context
	cancel      context.CancelFunc
}

// Stdio returns the End for standard input and output. When the peer closes cleanly, out is closed if it is an
// io.Closer. If typed is true, the input comes from a terminal and ends at that point too.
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

// interrupt leaves standard output open. If it closed, ssh would kill this command before the command could report the
// error.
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
