package agent

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"os"
	"strconv"
	"sync"
	"time"

	"github.com/parley-mesh/parley/internal/text/display"
)

// supervisor reports an agent's state to systemd, as sd_notify(3) describes. Without
// NOTIFY_SOCKET its methods do nothing.
type supervisor struct {
	socket   string
	watchdog time.Duration // 0: none
	log      *slog.Logger

	mu    sync.Mutex
	state string // the latest one reported
}

const (
	stateReady     = "READY=1"
	stateReloading = "RELOADING=1"
	stateStopping  = "STOPPING=1"
)

// newSupervisor takes systemd's variables out of the process's environment, so that no command
// inherits them and reports in the agent's name.
func newSupervisor(env func(string) (string, bool), log *slog.Logger) *supervisor {
	s := &supervisor{log: log}
	s.socket, _ = env("NOTIFY_SOCKET")
	usec, _ := env("WATCHDOG_USEC")
	pid, _ := env("WATCHDOG_PID")
	if n, err := strconv.ParseUint(usec, 10, 48); err == nil && s.socket != "" && (pid == "" || pid == strconv.Itoa(os.Getpid())) {
		s.watchdog = time.Duration(n) * time.Microsecond
	}
	for _, name := range []string{"NOTIFY_SOCKET", "WATCHDOG_USEC", "WATCHDOG_PID"} {
		_ = os.Unsetenv(name) // fails only for an invalid name
	}
	return s
}

// FailureReporter returns a function that makes "systemctl status" show why the agent has ended.
// Call it before [Start], which takes systemd's variables out of the environment.
func FailureReporter() func(error) {
	s := &supervisor{socket: os.Getenv("NOTIFY_SOCKET"), log: slog.New(slog.DiscardHandler)}
	return func(err error) {
		if err != nil {
			s.send(statusLine(err.Error()))
		}
	}
}

// statusLine sets the text that "systemctl status" shows. An empty text clears it. systemd ignores
// a message of over 4096 bytes, with the state in it.
func statusLine(text string) string { return fmt.Sprintf("STATUS=%.900s", display.Line(text)) }

// report reports a state and returns true, unless it cannot follow the present one.
func (s *supervisor) report(state string) bool { return s.reportWith(state, statusLine("")) }

// reportWith is report with one more assignment.
func (s *supervisor) reportWith(state, assignment string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.state == stateStopping || state == stateReloading && s.state != stateReady {
		return false
	}
	s.state = state
	s.send(state + "\n" + assignment)
	return true
}

// reloading runs reload. An agent that is still joining does not become ready by it.
func (s *supervisor) reloading(reload func() error) {
	// By the time, a unit of Type=notify-reload tells this reload from an earlier one.
	wasReady := s.reportWith(stateReloading, fmt.Sprintf("MONOTONIC_USEC=%d", monotonicTime().Microseconds()))
	status := ""
	if err := reload(); err != nil {
		status = "the last reload failed, and " + err.Error()
	}
	if wasReady {
		s.reportWith(stateReady, statusLine(status))
	}
}

// feedWatchdog runs check three times in each period of the watchdog, and reports each success, until ctx ends.
func (s *supervisor) feedWatchdog(ctx context.Context, check func(context.Context) error) {
	if s.watchdog == 0 {
		return
	}
	for tick := time.Tick(s.watchdog / 3); ctx.Err() == nil; {
		if err := check(ctx); err == nil {
			s.send("WATCHDOG=1")
		} else if ctx.Err() == nil {
			s.log.Error("skipped the watchdog notification; systemd will restart the agent if this continues", "err", err)
		}
		select {
		case <-tick:
		case <-ctx.Done():
		}
	}
}

func (s *supervisor) send(text string) {
	if s.socket == "" {
		return
	}
	conn, err := net.Dial("unixgram", s.socket)
	if err == nil {
		defer conn.Close()
		_ = conn.SetWriteDeadline(time.Now().Add(5 * time.Second))
		_, err = conn.Write([]byte(text))
	}
	if err != nil {
		s.log.Warn("cannot notify systemd", "state", text, "err", err)
	}
}
