//go:build integration

package harness

import (
	"errors"
	"io"
	"os"
	"slices"
	"strings"
	"testing"
	"time"
)

// echo copies standard input to standard output, then fails with the given text.
func echo(failure string) error {
	_, _ = io.Copy(os.Stdout, os.Stdin)
	return errors.New(failure)
}

func TestProcess(t *testing.T) {
	failed := &recorder{TB: t}
	p := Launch(failed, Self(t, nil, "echo", "no more input"))
	p.Type("one\ntwo 2\n")
	if got := p.Await(`^two (\d)$`)[1]; got != "2" || p.Ended() {
		t.Errorf("matched %q, ended: %v", got, p.Ended())
	}
	p.EndOfInput()
	if out := p.End(1); out != "one\ntwo 2\n" || p.Err() != "echo: no more input\n" {
		t.Errorf("stdout %q, stderr %q", out, p.Err())
	}
	defer func() {
		if recover() == nil || !strings.Contains(failed.text, "exit status 1 while the test waited for: three") {
			t.Errorf("waiting for a process that has ended: %q", failed.text)
		}
	}()
	p.Await("three")
}

func TestProcessEndsAfterItsScreenHasBeenRead(t *testing.T) {
	screen, terminal, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer screen.Close()
	p := LaunchWithScreen(t, Self(t, nil, "echo", "done"), screen)
	p.EndOfInput()
	p.Await("echo: done")
	time.AfterFunc(100*time.Millisecond, func() { // the delay stands in for a slow reader
		_, _ = io.WriteString(terminal, "last words")
		_ = terminal.Close()
	})
	p.End(1)
	if !strings.HasSuffix(p.Err(), "last words") {
		t.Errorf("the output of the ended process is %q, want the screen's last words too", p.Err())
	}
}

func TestNothingOutlivesTheTest(t *testing.T) {
	var p *Process
	var m *Machine
	t.Run("owner", func(t *testing.T) { m, p = NewMachine(t), Launch(t, Self(t, nil, "echo", "")) })
	if _, err := os.Stat(m.Dir); err == nil || !p.Ended() {
		t.Errorf("directory: %v, process ended: %v", err, p.Ended())
	}
}

func TestMachineHidesSettings(t *testing.T) {
	t.Setenv("PARLEY_AGENT", "production")
	if slices.Contains(NewMachine(t).Env, "PARLEY_AGENT=production") {
		t.Error("the user's variable is passed on")
	}
}

func TestLines(t *testing.T) {
	var got []string
	w := Lines(func(line string) { got = append(got, line) })
	for _, piece := range []string{"o", "ne\n\ntw", "o\nthr"} {
		_, _ = io.WriteString(w, piece)
	}
	if !slices.Equal(got, []string{"one", "", "two"}) {
		t.Errorf("lines %q", got)
	}
}
