//go:build integration

package main

import (
	"errors"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
)

// startAs starts a command as another user with the given supplementary groups. Neither the user nor the groups need
// to exist.
func (h *host) startAs(groups []uint32, line string) *process {
	const user = 54321
	p := &process{t: h.t, name: line}
	p.cmd = exec.Command("/proc/self/exe", strings.Fields(line)...) // other users cannot enter the test binary's directory
	p.cmd.Env, p.cmd.Dir = h.env, h.dir
	p.cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: user, Gid: user, Groups: groups}}
	p.run()
	return p
}

func TestProgramUnderItsOwnUser(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("needs root to switch users")
	}
	h := newHost(t)
	config := filepath.Join(h.dir, "agent.toml")
	handler := "[[handler]]\ntopic = 'echo'\nexec = 'PASSWORD=swordfish cat'\n"
	if err := errors.Join(os.Chmod(h.dir, 0o755), os.WriteFile(config, []byte(handler), 0o600)); err != nil {
		t.Fatal(err)
	}
	path := filepath.Join(h.dir, "run", "node1.sock")
	h.env = append(h.env, "PARLEY_SOCKET="+path)
	h.agent("node1", "--socket-group", "54400", "--config", config, "--data-dir", "data", "--http", "127.0.0.1:0")
	member := []uint32{54400}

	listener := h.startAs(member, "listen --topic jobs --group workers --exec cat")
	for _, line := range []string{
		"request --wait --topic jobs @workers hello", "send --outbox --topic echo node1 hello", "publish news hello", "members", "info --json",
	} {
		p := h.startAs(member, line)
		if p.wantExit(0); strings.Contains(p.out.String(), "swordfish") {
			t.Errorf("%s shows a handler's command", line)
		}
	}
	listener.kill()
	for _, line := range []string{"leave", "reload", "outbox ls", "sp pull --listen jobs"} {
		p := h.startAs(member, line)
		p.wantExit(8)
		p.awaitStderr("permission denied")
	}
	outsider := h.startAs(nil, "members")
	outsider.wantExit(2)
	outsider.awaitStderr("usermod -aG 54400")
	if info, err := os.Stat(filepath.Join(h.dir, "run", "node1.token")); err != nil || info.Mode() != 0o600 {
		t.Errorf("token file: got %v, %v; want mode 0600", info, err)
	}

	if err := os.Rename(filepath.Dir(path), filepath.Join(h.dir, "removed")); err != nil {
		t.Fatal(err)
	}
	eventually(t, "the restored socket admits the group", func() bool { return h.startAs(member, "members").wait() == 0 })
}

func TestPortSocketIsOpenToTheSocketGroup(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("needs root, to give a file to another group")
	}
	h := newHost(t)
	h.installProgram()
	for umask, want := range map[string]struct {
		mode  os.FileMode
		group uint32
	}{
		"0077": {0o760, 54400}, // the umask of the systemd unit
		"0007": {0o770, uint32(os.Getegid())},
	} {
		path := filepath.Join(h.dir, "port"+umask)
		h.script("agent.toml", "[[port]]\nname = 'db'\nnode = 'server'\nlisten = '"+path+"'\n")
		agent := h.bash("umask " + umask + "; exec parley agent --name node" + umask + " --bind 127.0.0.1:0 --socket-group 54400 --config agent.toml --ready-file ready" + umask)
		agent.AwaitReady(filepath.Join(h.dir, "ready"+umask))
		info, err := os.Stat(path)
		if err != nil {
			t.Fatal(err)
		}
		if mode, group := info.Mode().Perm(), info.Sys().(*syscall.Stat_t).Gid; mode != want.mode || group != want.group {
			t.Errorf("with umask %s the socket has mode %o and group %d, want %o and %d", umask, mode, group, want.mode, want.group)
		}
	}
}

func TestPortListensAtAnAbstractSocketDespiteASocketGroup(t *testing.T) {
	h := newHost(t)
	address := "@" + h.dir
	h.script("agent.toml", "[[port]]\nname = 'db'\nnode = 'server'\nlisten = 'unix:"+address+"'\n")
	h.agent("node1", "--socket-group", strconv.Itoa(os.Getegid()), "--config", "agent.toml")
	conn, err := net.Dial("unix", address)
	if err != nil {
		t.Fatal(err)
	}
	conn.Close()
}

func TestReloadAppliesTokens(t *testing.T) {
	const old, next = "the-token-that-leaked", "the-token-that-follows"
	h := newHost(t)
	write := func(text string) {
		if err := os.WriteFile(filepath.Join(h.dir, "tokens"), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	write(old)
	h.create("agent.toml", "")
	n := h.agent("web", "--config", "agent.toml", "--http", "127.0.0.1:0", "--http-token-file", "tokens", "--http-clients", "1")
	w := h.httpOf("web")
	w.token = old
	events := w.lines("/v1/events")
	w.call(429, "--http-clients", "GET", "/v1/events", "")

	write(old + "\n" + next + " membrs *")
	h.fails(1, []string{"0 removed", "line 2", "members"}, "reload")
	w.call(200, "web", "GET", "/v1/members", "")

	path := filepath.Join(h.dir, "tokens")
	for name, remove := range map[string]func(){
		"emptied":     func() { write("") },
		"typo":        func() { write(next + " membrs *") },
		"deleted":     func() { h.remove("tokens") },
		"a directory": func() { h.remove("tokens"); _ = os.Mkdir(path, 0o700) },
		"broken configuration": func() {
			write(next)
			h.create("agent.toml", "[[")
		},
	} {
		remove()
		if r := h.do("reload", "--config", "agent.toml"); r.code != 1 {
			t.Errorf("%s: got %+v, want a failed reload", name, r)
		}
		w.call(401, "unauthorized", "GET", "/v1/members", "")
		h.create("agent.toml", "")
		if err := os.RemoveAll(path); err != nil {
			t.Fatal(err)
		}
		write(old)
		h.must("reload")
		w.call(200, "web", "GET", "/v1/members", "")
	}

	write(next + " members *")
	if r := h.do("reload"); r.code != 0 || !strings.Contains(r.err, "tokens: 1 added, 1 removed") {
		t.Errorf("reload: got %+v, want 1 token added and 1 removed", r)
	}
	for events.Scan() {
	}
	if err := events.Err(); err != nil {
		t.Errorf("the old token's stream did not close gracefully: %v", err)
	}
	w.call(401, "unauthorized", "GET", "/v1/members", "")
	w.token = next
	w.call(403, "publish news", "POST", "/v1/topics/news", "")

	write(next)
	n.signal(syscall.SIGHUP)
	n.awaitStderr("widened=1")
	w.call(202, "news", "POST", "/v1/topics/news", "")
}
