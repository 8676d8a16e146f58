//go:build integration

package ports

import (
	"net"
	"os/exec"
	"strconv"
	"testing"

	"github.com/parley-mesh/parley/test/tools/harness"
)

// starve prevents p from opening more files until restore is called.
func (s *site) starve(p *harness.Process) (restore func()) {
	limit := func(files string) {
		s.must(exec.Command(need(s.t, "prlimit"), "--pid", strconv.Itoa(p.PID()), "--nofile="+files+":").Run())
	}
	limit("3")
	return func() { limit("256") }
}

func TestTooManyOpenFiles(t *testing.T) {
	const advice = "too many open files; raise the limit"
	s := newSite(t)
	expose := s.home.Parley("expose", "web", s.path("web.socket"))
	expose.Await("offering")
	s.wantOutput(s.home, 7, "nothing is listening", "connect", "home", "web") // expose keeps the control connection that it opens for this refusal
	s.program("web")
	listener, addr := s.listen("home", "web")
	s.wantProgram(s.open(addr), "web")

	restore := s.starve(expose)
	s.wantOutput(s.home, 8, advice, "connect", "home", "web")
	expose.Await(advice)
	restore()

	restore = s.starve(listener)
	waiting, err := net.Dial("tcp", addr)
	s.must(err)
	defer waiting.Close()
	listener.Await(advice)
	restore()
	s.wantProgram(waiting.(*net.TCPConn), "web")
}
