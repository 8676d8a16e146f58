package runner

import (
	"context"
	"io"
	"os"
	"sync"
)

// probe is written to a worker before the first message. The worker counts as ready once it has read the probe, which
// is the only readiness signal that works for every program. The probe becomes leading white space of the first JSON
// line.
const probe = " "

// input is the pipe to a worker's standard input. This process keeps the read end open to see what the worker has
// left unread.
type input struct {
	readEnd, writeEnd *os.File
	probed            bool
	tasks             sync.WaitGroup
}

func newInput(probed bool) (*input, error) {
	readEnd, writeEnd, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	in := &input{readEnd: readEnd, writeEnd: writeEnd, probed: probed}
	if probed {
		if _, err := writeEnd.WriteString(probe); err != nil {
			in.close()
			return nil, err
		}
	}
	return in, nil
}

func (in *input) awaitRead(ctx context.Context) bool {
	return !in.probed || in.awaitEmpty(ctx)
}

// write writes a line in the background. The channel gets the number of bytes written.
func (in *input) write(line []byte) <-chan int {
	written := make(chan int, 1)
	in.tasks.Go(func() {
		n, _ := in.writeEnd.Write(line)
		written <- n
	})
	return written
}

// leftUnread reports whether the whole last line is still in the pipe. The worker must have exited.
func (in *input) leftUnread(written <-chan int) bool {
	left := make(chan int64, 1)
	in.tasks.Go(func() { // exits when the write end is closed below
		n, _ := io.Copy(io.Discard, in.readEnd)
		left <- n
	})
	n := <-written
	in.closeWriteEnd()
	return <-left >= int64(n)
}

func (in *input) closeWriteEnd() { _ = in.writeEnd.Close() }

func (in *input) close() {
	in.closeWriteEnd()
	_ = in.readEnd.Close()
	in.tasks.Wait()
}
