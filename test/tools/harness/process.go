package harness

import (
	"cmp"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

// Process is a program started by a test. Methods that wait fail the test after
// [testwait.Limit].
type Process struct {
	t         testing.TB
	cmd       *exec.Cmd
	in        io.WriteCloser
	out, errs *Buffer
	done      chan struct{}
	awaited   atomic.Bool
}

// Launch starts cmd and kills it when the test ends. If the test has failed, the
// output is logged, unless the test saw the process succeed.
//
// Standard streams that cmd leaves nil belong to the Process: see [Process.Type],
// [Process.Out] and [Process.Err].
func Launch(t testing.TB, cmd *exec.Cmd) *Process {
	t.Helper()
	return LaunchWithScreen(t, cmd, nil)
}

// LaunchWithScreen is like [Launch] for a command that writes to a pseudo-terminal. If screen, the terminal's
// master side, is not nil, its output goes to [Process.Err]. After the process exits, [Process.Done] waits for the
// end of that output, for a quarter of [testwait.Limit] at most. The caller must close its copy of the slave side.
func LaunchWithScreen(t testing.TB, cmd *exec.Cmd, screen *os.File) *Process {
	t.Helper()
	p := &Process{t: t, cmd: cmd, out: capture(&cmd.Stdout), errs: capture(&cmd.Stderr), done: make(chan struct{})}
	if cmd.Stdin == nil {
		var err error
		if p.in, err = cmd.StdinPipe(); err != nil {
			t.Fatalf("%s: %v", p, err)
		}
	}
	cmd.WaitDelay = testwait.Limit / 4 // its children may outlive it and keep its output open
	finishOut, finishErr := connect(t, &cmd.Stdout, p.out), connect(t, &cmd.Stderr, p.errs)
	if err := cmd.Start(); err != nil {
		t.Fatalf("%s: %v", p, err)
	}
	finishScreen := copyScreen(screen, p.errs)
	go func() { // exits with the process
		defer close(p.done)
		_ = cmd.Wait()
		finishOut(cmd.WaitDelay)
		finishErr(cmd.WaitDelay)
		finishScreen(cmd.WaitDelay)
	}()
	t.Cleanup(func() {
		p.Kill()
		if t.Failed() && !(p.awaited.Load() && cmd.ProcessState.Success()) {
			t.Logf("%s: %v\nstdout:\n%s\nstderr:\n%s", p, cmd.ProcessState, tail(p.Out()), tail(p.Err()))
		}
	})
	return p
}

// copyScreen copies a terminal's output to b. After the process has ended, call finish to wait up to delay for the rest.
func copyScreen(screen *os.File, b *Buffer) (finish func(delay time.Duration)) {
	if screen == nil {
		return func(time.Duration) {}
	}
	copied := make(chan struct{})
	go func() {
		defer close(copied)
		_, _ = io.Copy(b, screen) // Linux reports the end of the output as EIO
	}()
	return func(delay time.Duration) {
		_ = screen.SetReadDeadline(time.Now().Add(delay))
		<-copied
	}
}

// capture returns the Buffer for a stream, and installs it if the stream is nil. The Buffer stays empty if the stream
// goes elsewhere.
func capture(stream *io.Writer) *Buffer {
	b, ok := (*stream).(*Buffer)
	if !ok {
		b = new(Buffer)
	}
	if *stream == nil {
		*stream = b
	}
	return b
}

func tail(s string) string { return s[max(0, len(s)-32<<10):] }

// String returns the beginning of the command line.
func (p *Process) String() string {
	return fmt.Sprintf("%s %.200s", filepath.Base(p.cmd.Path), strings.Join(p.cmd.Args[1:], " "))
}

func (p *Process) PID() int { return p.cmd.Process.Pid }

// Out returns the standard output so far.
func (p *Process) Out() string { return p.out.String() }

// Err returns the standard error so far.
func (p *Process) Err() string { return p.errs.String() }

// Until waits until ok returns true. It fails the test immediately if the process exits first.
func (p *Process) Until(what string, ok func() bool) {
	p.t.Helper()
	testwait.For(p.t, p.String()+": "+what, func() bool {
		p.t.Helper()
		ended := p.Ended() // first, so that ok sees the last output
		if ok() {
			return true
		}
		if ended {
			p.t.Fatalf("%s: %v while the test waited for: %s", p, p.cmd.ProcessState, what)
		}
		return false
	})
}

// Await waits until either output matches pattern, and returns the submatches.
// In the pattern, ^ and $ match at the ends of lines.
func (p *Process) Await(pattern string) (match []string) {
	p.t.Helper()
	re := regexp.MustCompile("(?m)" + pattern)
	p.Until(pattern, func() bool {
		if match = re.FindStringSubmatch(p.Out()); match == nil {
			match = re.FindStringSubmatch(p.Err())
		}
		return match != nil
	})
	return match
}

// Type writes to standard input. If the process has exited, the input is dropped, and the next wait reports the exit.
func (p *Process) Type(text string) { _, _ = io.WriteString(p.in, text) }

func (p *Process) EndOfInput() { _ = p.in.Close() }

func (p *Process) Signal(s os.Signal) {
	p.t.Helper()
	if err := p.cmd.Process.Signal(s); err != nil {
		p.t.Fatalf("%s: %v: %v", p, s, err)
	}
}

// Interrupt sends the signal of Ctrl-C. It does not work on Windows.
func (p *Process) Interrupt() { p.t.Helper(); p.Signal(os.Interrupt) }

func (p *Process) Kill() {
	_ = p.cmd.Process.Kill()
	<-p.done
}

// Done is closed when the process has ended and its output is complete.
func (p *Process) Done() <-chan struct{} { return p.done }

func (p *Process) Ended() bool {
	select {
	case <-p.done:
		return true
	default:
		return false
	}
}

// Wait waits for the process to end and returns its exit code, or -1 after a signal.
func (p *Process) Wait() int {
	p.t.Helper()
	select {
	case <-p.done:
	case <-time.After(testwait.Limit):
		_ = p.cmd.Process.Signal(syscall.SIGQUIT) // a Go program prints its stacks
		select {
		case <-p.done:
		case <-time.After(5 * time.Second):
		}
		p.t.Fatalf("%s did not end within %v", p, testwait.Limit)
	}
	p.awaited.Store(true)
	return p.cmd.ProcessState.ExitCode()
}

// End waits for the process to exit, checks its exit code, and returns its standard output.
func (p *Process) End(code int) string {
	p.t.Helper()
	if got := p.Wait(); got != code {
		p.t.Fatalf("%s: exit code %d, want %d\n%s", p, got, code, tail(cmp.Or(p.Err(), p.Out())))
	}
	return p.Out()
}

// Buffer collects output. It is safe for concurrent use.
type Buffer struct {
	mu sync.Mutex
	b  strings.Builder

	catchUp func() // drains the process's pipe; may be nil
}

func (b *Buffer) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.b.Write(p)
}

// String returns everything written so far.
func (b *Buffer) String() string {
	if b.catchUp != nil {
		b.catchUp()
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.b.String()
}

// Lines returns a writer that calls handle with each complete line, without its newline.
func Lines(handle func(line string)) io.Writer { return &lineWriter{handle: handle} }

type lineWriter struct {
	handle  func(string)
	partial string
}

func (w *lineWriter) Write(p []byte) (int, error) {
	w.partial += string(p)
	for {
		line, rest, complete := strings.Cut(w.partial, "\n")
		if !complete {
			return len(p), nil
		}
		w.partial = rest
		w.handle(line)
	}
}
