package command

import (
	"bufio"
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"os"
	"slices"
	"sync/atomic"

	"github.com/parley-mesh/parley/cmd/internal/cli/terminal"
	"github.com/parley-mesh/parley/internal/limit/ratelog"
	"github.com/parley-mesh/parley/internal/text/display"
)

// Console holds the standard streams and the environment of one run of the program. Data goes to Stdout, and
// everything else to Stderr.
type Console struct {
	Stdin          io.Reader
	Stdout, Stderr io.Writer
	ErrorLog       io.Writer // if set, it receives the program's final error instead of Stderr
	LookupEnv      func(name string) (string, bool)

	json      bool // --json is set
	wroteJSON atomic.Bool

	buffer   *bufio.Writer // buffers Stdout after BufferOutput
	terminal bool          // whether Stdout is a terminal; set when Stdout is buffered or queued

	queues []*ratelog.Queue
}

// logQueueSize is how many bytes can wait for a log that is not being read. It has room for all that one handler may
// log in a burst.
const logQueueSize = 16 << 20

// QueueLog replaces stream, which is c.Stderr or c.Stdout, with a writer that does not block. It is for commands that
// serve other nodes, whose work must not depend on the reader of their log. Lines that the queue drops are reported to
// report.
func (c *Console) QueueLog(stream *io.Writer, report slog.Handler) *ratelog.Queue {
	c.terminal = c.printsToTerminal()
	queue := ratelog.NewQueue(slog.New(report), logQueueSize)
	c.queues = append(c.queues, queue)
	*stream = queue.Writer(*stream)
	return queue
}

// CloseLogs waits a limited time for the output that QueueLog has queued.
func (c *Console) CloseLogs() {
	for _, queue := range slices.Backward(c.queues) { // a queue may report to an earlier one
		queue.Close()
	}
}

// BufferOutput makes the Print methods buffer their output until Flush or until the buffer is full. They are then no
// longer safe for concurrent use.
func (c *Console) BufferOutput() {
	c.buffer, c.terminal = bufio.NewWriterSize(c.Stdout, 64<<10), terminal.IsTerminal(c.Stdout)
}

func (c *Console) Flush() error {
	if c.buffer == nil {
		return nil
	}
	return c.buffer.Flush()
}

func (c *Console) output() io.Writer {
	if c.buffer != nil {
		return c.buffer
	}
	return c.Stdout
}

func (c *Console) printsToTerminal() bool {
	if c.buffer != nil || c.queues != nil {
		return c.terminal
	}
	return terminal.IsTerminal(c.Stdout)
}

func (c *Console) Getenv(name string) string {
	value, _ := c.LookupEnv(name)
	return value
}

// Notice writes a human-readable message to standard error. Control characters other than newlines and tabs are
// escaped.
func (c *Console) Notice(format string, args ...any) {
	_, _ = c.Stderr.Write(display.AppendText(nil, fmt.Appendf(nil, format+"\n", args...)))
}

func (c *Console) PrintError(text string) {
	if c.ErrorLog == nil {
		c.Notice("parley: %s", text)
		return
	}
	_, _ = c.ErrorLog.Write(display.AppendText(nil, []byte(text+"\n")))
}

// Print writes s to standard output without escaping it.
func (c *Console) Print(s string) error {
	_, err := io.WriteString(c.output(), s)
	return err
}

func (c *Console) PrintJSON(v any) error {
	var b bytes.Buffer
	enc := json.NewEncoder(&b)
	enc.SetEscapeHTML(false)
	if err := enc.Encode(v); err != nil {
		return err
	}
	return c.PrintEncoded(display.JSON(b.Bytes()))
}

// PrintEncoded writes an already encoded line of JSON, which must contain only printable characters.
func (c *Console) PrintEncoded(line []byte) error {
	c.wroteJSON.Store(true)
	_, err := c.output().Write(line)
	return err
}

// PrintBody writes a message body to standard output. A file or pipe gets the exact bytes. On a terminal the body is
// escaped and ends with a newline.
func (c *Console) PrintBody(body []byte) error {
	if c.printsToTerminal() && len(body) > 0 {
		body = bytes.ReplaceAll(body, []byte("\r\n"), []byte("\n"))
		body = append(display.AppendText(nil, bytes.TrimSuffix(body, []byte("\n"))), '\n')
	}
	_, err := c.output().Write(body)
	return err
}

func (c *Console) PrintBodyLine(body []byte) error {
	if c.buffer == nil || c.terminal {
		return c.PrintBody(append(body[:len(body):len(body)], '\n'))
	}
	_, _ = c.buffer.Write(body) // WriteByte returns the same error
	return c.buffer.WriteByte('\n')
}

func (c *Console) AwaitsJSON() bool { return c.json && !c.wroteJSON.Load() }

// HasInput reports whether standard input is a pipe or a redirected file. It returns false for a terminal, another
// device such as /dev/null, or a closed file.
func (c *Console) HasInput() bool {
	file, ok := c.Stdin.(*os.File)
	if !ok {
		return true
	}
	info, err := file.Stat()
	return err == nil && info.Mode()&os.ModeCharDevice == 0
}
