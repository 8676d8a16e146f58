//go:build integration && unix

package clients

import (
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/freeport"
	"github.com/parley-mesh/parley/test/tools/harness"
)

const debianModules = "/usr/share/nodejs"

// savedBlock matches a file that the reader saves or appends to.
var savedBlock = regexp.MustCompile("(?s) (?:as|to) `([a-z_.]+)`:\n\n```[a-z]+\n(.*?)```")

func readWebPage(t *testing.T) string {
	t.Helper()
	page, err := os.ReadFile("../../../docs/clients/web.md")
	must(t, err)
	return string(page)
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// A site is a machine with the files of docs/clients/web.md. It runs the page's commands, on free ports.
type site struct {
	*harness.Machine
	t    *testing.T
	page string
	addr string
}

func newSite(t *testing.T) *site {
	t.Helper()
	installed := Dir(t)
	s := &site{Machine: harness.NewMachine(t), t: t, addr: freeport.Addr(t)}
	_, port, err := net.SplitHostPort(s.addr)
	must(t, err)
	ports := []string{"8000", port}
	for _, shown := range []string{"7946", "7947", "8001", "8002", "8003"} {
		ports = append(ports, "127.0.0.1:"+shown, freeport.Addr(t))
	}
	s.page = strings.NewReplacer(ports...).Replace(readWebPage(t))

	files := make(map[string]string)
	for _, block := range savedBlock.FindAllStringSubmatch(s.page, -1) {
		files[block[1]] += block[2]
	}
	for name, source := range files {
		must(t, os.WriteFile(filepath.Join(s.Dir, name), []byte(source), 0o600))
	}

	modules := filepath.Join(s.Dir, "node_modules")
	must(t, os.Mkdir(modules, 0o700))
	must(t, os.Symlink(filepath.Join(installed, "js", "node_modules", "parley-mesh"), filepath.Join(modules, "parley-mesh")))
	must(t, os.Symlink(filepath.Join(debianModules, "express"), filepath.Join(modules, "express")))
	s.Env = append(s.Env, "NODE_PATH="+debianModules, "no_proxy=127.0.0.1")
	return s
}

// command returns the words of the page's line that begins with prefix, and the line after it.
func (s *site) command(prefix string) (words []string, next string) {
	s.t.Helper()
	found := regexp.MustCompile(`(?m)^(?:\$ )?(` + regexp.QuoteMeta(prefix) + `.*)\n(.*)`).FindStringSubmatch(s.page)
	if found == nil {
		s.t.Fatalf("docs/clients/web.md has no command %q", prefix)
	}
	return strings.Fields(found[1]), found[2]
}

// agent starts the first agent on the page whose arguments after --name begin with prefix.
func (s *site) agent(prefix string) *harness.Agent {
	s.t.Helper()
	words, _ := s.command("parley agent --name " + prefix)
	return s.Agent(words[3], words[4:]...)
}

// run starts the command that begins with prefix. Python's tools run in the environment that has the client.
func (s *site) run(prefix string) *harness.Process {
	s.t.Helper()
	words, _ := s.command(prefix)
	python := filepath.Join(Dir(s.t), "python", "bin", "python")
	switch words[0] {
	case "python3":
		words[0] = python
	case "gunicorn", "uvicorn", "pytest":
		words = append([]string{python, "-m"}, words...)
	}
	cmd := exec.Command(words[0], words[1:]...)
	cmd.Dir, cmd.Env = s.Dir, s.Env
	p := harness.Launch(s.t, cmd)
	s.t.Cleanup(func() {
		if strings.HasPrefix(prefix, "gunicorn ") && !p.Ended() { // a kill would orphan its workers
			p.Signal(syscall.SIGINT)
			p.Wait()
		}
	})
	return p
}

// serve starts a web server, and waits for its port.
func (s *site) serve(prefix string) *harness.Process {
	s.t.Helper()
	p := s.run(prefix)
	p.Until("its port", func() bool {
		conn, err := net.Dial("tcp", s.addr)
		return err == nil && conn.Close() == nil
	})
	return p
}
