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
	watchdog time.Duration // 0 if disabled
	log      *slog.Logger

	mu    sync.Mutex
	state string
	// extended is when extendStart last sent a notification.
	extended time.Time
}

const (
	stateReady     = "READY=1"
	stateReloading = "RELOADING=1"
	stateStopping  = "STOPPING=1"
)

// newSupervisor reads systemd's variables and removes them from the environment, so that child processes cannot send
// notifications on the agent's behalf.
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

// FailureReporter returns a function that makes "systemctl status" show why the agent exited. Call it before [Start],
// which removes systemd's variables from the environment.
func FailureReporter() func(error) {
	s := &supervisor{socket: os.Getenv("NOTIFY_SOCKET"), log: slog.New(slog.DiscardHandler)}
	return func(err error) {
		if err != nil {
			s.send(statusLine(err.Error()))
		}
	}
}

// statusLine returns the assignment that sets the text in "systemctl status", or clears it if text is empty. It
// truncates the text, because systemd discards a whole notification that exceeds 4096 bytes.
func statusLine(text string) string { return fmt.Sprintf("STATUS=%.900s", display.Line(text)) }

// report notifies systemd of a new state. It returns false if that state is not a valid transition from the current
// one.
func (s *supervisor) report(state string) bool { return s.reportWith(state, statusLine("")) }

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

func (s *supervisor) isListening() bool { return s.socket != "" }

// startExtension is the time that each call of extendStart adds. It equals systemd's default TimeoutStartSec.
const startExtension = 90 * time.Second

// extendStart postpones the start timeout, and shows why in "systemctl status". It sends at most one notification per
// second, and none once the start is over, when the same notification would extend a reload or a shutdown.
func (s *supervisor) extendStart(why string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.state == "" && time.Since(s.extended) >= time.Second {
		s.extended = time.Now()
		s.send(fmt.Sprintf("EXTEND_TIMEOUT_USEC=%d\n%s", startExtension.Microseconds(), statusLine("not ready: "+why)))
	}
}

// reloading calls reload and notifies systemd before and after. It does not mark an agent that is still starting as
// ready.
func (s *supervisor) reloading(reload func() error) {
	// A unit of Type=notify-reload uses the timestamp to distinguish this reload from earlier ones.
	wasReady := s.reportWith(stateReloading, fmt.Sprintf("MONOTONIC_USEC=%d", monotonicTime().Microseconds()))
	status := ""
	if err := reload(); err != nil {
		status = "the last reload failed, and " + err.Error()
	}
	if wasReady {
		s.reportWith(stateReady, statusLine(status))
	}
}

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
	if !s.isListening() {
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
