package shell

import (
	"io"
	"os"
	"sync"
	"time"
)

// output is the pipe for a command's standard output or standard error. Its goroutine reads until every process has
// closed the pipe, which can be long after the command has exited.
type output struct {
	writeEnd *os.File
	ended    chan struct{}

	mu   sync.Mutex
	sink io.Writer // nil discards
}

func newOutput(sink io.Writer) (*output, error) {
	readEnd, writeEnd, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	o := &output{writeEnd: writeEnd, ended: make(chan struct{}), sink: sink}
	go func() {
		defer close(o.ended)
		defer readEnd.Close()
		_, _ = io.Copy(o, readEnd)
	}()
	return o, nil
}

func (o *output) Write(p []byte) (int, error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.sink != nil {
		_, _ = o.sink.Write(p)
	}
	return len(p), nil
}

func (o *output) closeWriteEnd() { _ = o.writeEnd.Close() }

func (o *output) redirect(sink io.Writer) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.sink = sink
}

// awaitOutputs waits for EOF on the outputs of a command that has exited. It gives up after about a second, because a
// background process may hold them open. It counts ticks rather than elapsed time, so that no output is lost if this
// process is starved or suspended.
func awaitOutputs(outputs ...*output) {
	const tick = 10 * time.Millisecond
	ticker := time.NewTicker(tick)
	defer ticker.Stop()
	for left := time.Second / tick; left > 0 && len(outputs) > 0; {
		select {
		case <-outputs[0].ended:
			outputs = outputs[1:]
		case <-ticker.C:
			left--
		}
	}
}
