//go:build integration && unix

package ports

import (
	"bytes"
	"fmt"
	"net"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/freeport"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/test/tools/harness"
)

// need returns the path of a program, or skips the test. Debian keeps servers outside the PATH.
func need(t *testing.T, program string) string {
	places, _ := filepath.Glob("/usr/lib/postgresql/*/bin/" + program)
	for _, place := range append(places, program, "/usr/sbin/"+program) {
		if path, err := exec.LookPath(place); err == nil {
			return path
		}
	}
	t.Skipf("%s is not installed", program)
	return ""
}

// fromManual returns the block of docs/guides/ports.md that has a text.
func (s *site) fromManual(text string) string {
	page, err := os.ReadFile("../../../docs/guides/ports.md")
	s.must(err)
	for _, block := range regexp.MustCompile("(?s)```\\w+\n(.*?)```").FindAllStringSubmatch(string(page), -1) {
		if strings.Contains(block[1], text) {
			return block[1]
		}
	}
	s.t.Fatalf("the manual has no block with %q", text)
	return ""
}

func TestOpenSSHToALeaf(t *testing.T) {
	ssh, scp, sshd, keygen := need(t, "ssh"), need(t, "scp"), need(t, "sshd"), need(t, "ssh-keygen")
	s := newSite(t)
	s.Start(keygen, "-q", "-t", "ed25519", "-N", "", "-f", "key").End(0)
	port := freeport.Port(t)
	s.save("sshd_config", fmt.Sprintf(`ListenAddress 127.0.0.1:%s
HostKey %s
AuthorizedKeysFile %[2]s.pub
AuthenticationMethods publickey
StrictModes no
PidFile none
Subsystem sftp internal-sftp
SetEnv HOME=%s
`, port, s.path("key"), s.Dir))
	if check := s.Start(sshd, "-t", "-f", "sshd_config"); check.Wait() != 0 {
		t.Skipf("sshd cannot run here: %s", check.Err())
	}
	s.Start(sshd, "-D", "-e", "-f", s.path("sshd_config")).Await("Server listening")
	s.agent("laptop", strings.Replace(s.fromManual("to = 22"), "22", port, 1), "--leaf")
	s.save("ssh_config", s.fromManual("ProxyCommand")+
		"IdentityFile key\nIdentitiesOnly yes\nBatchMode yes\nUserKnownHostsFile known_hosts\nStrictHostKeyChecking no\nLogLevel error\n")
	s.Parley("ca", "issue", "--ca", "ca", "me").End(0)
	s.Parley("context", "add", "prod", "--join", s.home.Addr, "--identity", "me").End(0)
	bin := t.TempDir()
	s.must(os.Symlink(harness.Build(t), filepath.Join(bin, "parley")))
	s.Env = append(s.Env, "PATH="+bin+":"+os.Getenv("PATH"), "PARLEY_CONTEXT=prod")

	session := s.Start(ssh, "-F", "ssh_config", "laptop", "cat; exit 42")
	session.Type("hello")
	session.Await("hello")

	s.Env[len(s.Env)-1] = "PARLEY_AGENT=home"
	content := bytes.Repeat([]byte("0123456789\n"), 400_000)
	s.Start(scp, "-F", "ssh_config", s.save("sent", string(content)), "laptop:"+s.path("received")).End(0)
	if got, err := os.ReadFile(s.path("received")); !bytes.Equal(got, content) {
		t.Errorf("scp has copied %d of %d bytes: %v", len(got), len(content), err)
	}
	session.EndOfInput()
	if session.End(42); strings.Contains(session.Err(), "parley") {
		t.Errorf("a graceful exit printed %q, want no message from parley", session.Err())
	}
}

// database returns a function that runs programs of PostgreSQL, which refuses root, in a directory of their own.
func (s *site) database() (run func(path string, args ...string) *harness.Process, dir string) {
	dir, err := os.MkdirTemp("", "pg")
	s.must(err)
	s.t.Cleanup(func() { os.RemoveAll(dir) })
	var as *syscall.Credential
	if os.Geteuid() == 0 {
		nobody, err := user.Lookup("nobody")
		s.must(err)
		id, _ := strconv.Atoi(nobody.Uid)
		as = &syscall.Credential{Uid: uint32(id), Gid: uint32(id)}
		s.must(os.Chown(dir, id, id))
	}
	return func(path string, args ...string) *harness.Process {
		cmd := exec.Command(path, args...)
		cmd.Dir, cmd.Env, cmd.SysProcAttr = dir, []string{"LC_ALL=C"}, &syscall.SysProcAttr{Credential: as}
		return harness.Launch(s.t, cmd)
	}, dir
}

func TestPostgreSQLThroughAGroup(t *testing.T) {
	initdb, postgres, psql := need(t, "initdb"), need(t, "postgres"), need(t, "psql")
	s := newSite(t)
	run, dir := s.database()
	run(initdb, "--no-sync", "--auth=trust", "--username=app", "db1").End(0)
	run("cp", "-Rp", "db1", "db2").End(0)
	startServer := func(name string) (stop func()) {
		server := run(postgres, "-F", "-D", name, "-h", "", "-k", filepath.Join(dir, name), "-c", "cluster_name="+name)
		stop = func() {
			if !server.Ended() {
				server.Interrupt()
				server.Wait()
			}
		}
		t.Cleanup(stop)
		server.Await("ready to accept")
		return stop
	}
	startAgent := func(name string) *harness.Agent {
		config := strings.Replace(s.fromManual(`group = "db"`), "/run/postgresql", filepath.Join(dir, name), 1)
		return s.agent(name, config, "--grace", "5m")
	}
	stopFirst := startServer("db1")
	first := startAgent("db1")
	host, port, _ := net.SplitHostPort(freeport.Addr(t))
	s.save("home.toml", strings.Replace(s.fromManual(`node = "@db"`), "5432", port, 1))
	s.wantOutput(s.home, 0, "", "reload")
	client := func(args ...string) *harness.Process {
		return s.Start(psql, append([]string{"-XAt", "-h", host, "-p", port, "-U", "app", "-d", "postgres"}, args...)...)
	}
	ask := func() string { return strings.TrimSpace(client("-c", "show cluster_name").End(0)) }
	allGoTo := func(want string) {
		t.Helper()
		for range 6 {
			if got := ask(); got != want {
				t.Fatalf("%s has answered, want %s", got, want)
			}
		}
	}

	// The second member has no database yet.
	startAgent("db2")
	allGoTo("db1")
	transaction := client()
	transaction.Type("begin;\n")
	transaction.Await("BEGIN")
	startServer("db2")

	first.Signal(syscall.SIGTERM)
	testwait.For(t, "db1 takes no connections", harness.Paced(func() bool {
		ask() // none fails meanwhile
		_, _, code := s.home.Run("connect", "db1", "postgres")
		return code != 0
	}))
	allGoTo("db2")
	transaction.Type("show cluster_name; commit;\n")
	transaction.Await("db1\nCOMMIT")
	transaction.EndOfInput()
	first.End(0)
	stopFirst()
	allGoTo("db2")
}
