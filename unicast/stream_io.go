package unicast

import (
	"context"
	"io"
	"slices"
)

// Writer returns a writer for the peer's Reader, bounded by ctx. It splits the bytes into messages
// at arbitrary points. Its errors are those of Send.
func (s *Stream) Writer(ctx context.Context) io.Writer { return &streamWriter{s, ctx} }

// Reader returns a reader of the concatenated message bodies, bounded by ctx. It includes the rest
// of a message whose Recv was cancelled. Its errors are those of Recv.
func (s *Stream) Reader(ctx context.Context) io.Reader { return &streamReader{s, ctx} }

type streamWriter struct {
	s   *Stream
	ctx context.Context
}

func (w *streamWriter) Write(p []byte) (n int, err error) {
	for piece := range slices.Chunk(p, w.s.out.Frame) { // constant once the Stream is open
		if err := w.s.Send(w.ctx, piece); err != nil {
			return n, err
		}
		n += len(piece)
	}
	return n, nil
}

type streamReader struct {
	s   *Stream
	ctx context.Context
}

func (r *streamReader) Read(p []byte) (n int, err error) {
	if len(p) == 0 {
		return 0, nil
	}
	err = r.s.read(r.ctx, false, func() (_ bool, err error) {
		n, err = r.s.in.Read(p)
		return n > 0, err
	})
	r.s.set.bytesReceived.Add(uint64(n))
	return n, err
}
