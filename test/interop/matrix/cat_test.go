//go:build integration

package matrix_test

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"sync"

	"github.com/parley-mesh/parley/internal/await"
)

// A catEnd runs one nngcat or nanocat process per conversation. The process prints one line per received message. It
// repeats its own message, which may be lost before a peer connects.
type catEnd struct {
	inbox
	command []string
	file    string // holds the message to send
	cancel  context.CancelFunc
	wg      sync.WaitGroup
	dialed  chan struct{} // receives when the process reports its connection; nil if it reports none

	mu     sync.Mutex
	stderr bytes.Buffer
	exited chan struct{}
}

func openNngcat(s setup) (end, error) {
	role, where := s.role, []string{"--async", "--dial", s.url} // retries the dial
	if role == "pair" {
		role = "pair0"
	}
	switch {
	case dialsWebSocket(s):
		// nng abandons a WebSocket handshake after 2 s, even if the listener has completed its part. A message that we
		// sent on that connection would be lost, so nngcat must report when it has connected.
		where = []string{"--verbose", "--dial", s.url}
	case s.listen:
		// A client asks a websocket server for the host that it dialed.
		where = []string{"--listen", strings.Replace(s.url, "wss://127.0.0.1", "wss://localhost", 1)}
	}
	args := append(where, "--recv-maxsz", "16777216")
	switch {
	case s.tls == nil:
	case s.listen:
		args = append(args, "--cert", s.tls.certPEM, "--key", s.tls.keyPEM)
	default:
		args = append(args, "--cacert", s.tls.certPEM)
	}
	interval := "3600" // seconds; it sends once a peer is connected and need not repeat
	switch role {
	case "pub", "bus": // messages sent without a peer are lost
		interval = "1"
	case "surveyor":
		// A survey expires after one second. If the next one starts at that moment, nngcat stops working about once
		// in a hundred runs.
		args, interval = append(args, "--delay", "1"), "2"
	}
	return startCat("nngcat", role, args, s, interval)
}

func dialsWebSocket(s setup) bool { return !s.listen && strings.HasPrefix(s.url, "ws") }

func openNanocat(s setup) (end, error) {
	where := []string{"--connect", s.url}
	if s.listen {
		where = []string{"--bind", strings.TrimSuffix(s.url, "/sp")} // nanocat takes no path when it binds, and accepts any
	}
	return startCat("nanocat", s.role, where, s, "0.2")
}

func startCat(name, role string, args []string, s setup, interval string) (end, error) {
	e := &catEnd{inbox: newInbox(), exited: make(chan struct{})}
	args = append([]string{"--" + role}, args...)
	if role != "push" && role != "pub" { // these receive nothing
		args = append(args, "--quoted")
	}
	said := s.answer
	if s.begins {
		said = s.says
		args = append(args, "--interval", interval)
	}
	switch {
	case said == nil:
	case len(said) == 0:
		args = append(args, "--data", "") // nanocat fails with an empty file
	default:
		f, err := os.CreateTemp("", "sp")
		if err != nil {
			return nil, err
		}
		e.file = f.Name()
		_, err = f.Write(said)
		if err = errors.Join(err, f.Close()); err != nil {
			_ = os.Remove(e.file)
			return nil, err
		}
		args = append(args, "--file", e.file)
	}
	ctx, cancel := context.WithCancel(context.Background())
	e.cancel, e.command = cancel, append([]string{name}, args...)
	if slices.Contains(args, "--verbose") {
		e.dialed = make(chan struct{}, 1)
		e.command = append([]string{"stdbuf", "-oL"}, e.command...) // nngcat does not flush its report
	}
	cmd, out, err := e.start(ctx)
	if err != nil {
		cancel()
		_ = os.Remove(e.file)
		return nil, err
	}
	e.wg.Go(func() {
		defer close(e.exited)
		for err == nil {
			e.read(out)
			_ = cmd.Wait()
			if !e.wasLate() {
				return
			}
			cmd, out, err = e.start(ctx)
		}
	})
	return e, nil
}

func (e *catEnd) start(ctx context.Context) (*exec.Cmd, io.Reader, error) {
	cmd := exec.CommandContext(ctx, e.command[0], e.command[1:]...)
	cmd.Stderr = (*catErrors)(e)
	out, err := cmd.StdoutPipe()
	if err == nil {
		err = cmd.Start()
	}
	return cmd, out, err
}

func (e *catEnd) read(out io.Reader) {
	for r := bufio.NewReader(out); ; {
		line, err := r.ReadString('\n')
		if err != nil {
			return
		}
		if strings.HasPrefix(line, "Connected to: ") {
			await.Signal(e.dialed)
			continue
		}
		e.put([]byte(strings.TrimSuffix(strings.TrimPrefix(line, `"`), "\"\n")))
	}
}

var lateExit = regexp.MustCompile("Unable to dial on .*: Timed out|Cannot set recv timeout")

// wasLate reports whether nngcat exited because it missed one of its own time limits: that of a WebSocket handshake or,
// in version 1.5, its send interval. If so, it clears the error so that the process can be restarted.
func (e *catEnd) wasLate() bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	if !lateExit.MatchString(e.stderr.String()) {
		return false
	}
	e.stderr.Reset()
	return true
}

// catErrors collects the process's standard error.
type catErrors catEnd

func (e *catErrors) Write(b []byte) (int, error) {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.stderr.Write(b)
}

// connected waits until the process has reported its connection, if it reports one.
func (e *catEnd) connected(ctx context.Context) error {
	if e.dialed == nil {
		return nil
	}
	select {
	case <-e.dialed:
		return nil
	case <-e.exited:
		return e.failure("ended without a connection")
	case <-ctx.Done():
		return e.failure("did not connect in time")
	}
}

// say does nothing, because the message was passed on the command line.
func (e *catEnd) say(context.Context, []byte) error { return nil }

func (e *catEnd) hear(ctx context.Context) ([]byte, error) {
	select {
	case b := <-e.inbox:
		return b, nil
	case <-e.exited:
		if b, ok := e.heard(); ok { // printed just before the exit
			return b, nil
		}
		return nil, e.failure("ended and heard nothing")
	case <-ctx.Done():
		return nil, e.failure("heard nothing in time")
	}
}

func (e *catEnd) failure(what string) error {
	e.mu.Lock()
	defer e.mu.Unlock()
	return fmt.Errorf("%q %s; it says %q", e.command, what, e.stderr.String())
}

func (e *catEnd) close() {
	e.cancel()
	e.wg.Wait()
	_ = os.Remove(e.file)
}
