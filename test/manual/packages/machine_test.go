//go:build integration

package packages_test

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// The Docker engine keeps image between test runs. Increment its tag when image.sh changes.
const image = "parley-test-debian:2"

// boot is the container's entry script. It makes the container's cgroups (v2 or v1) writable, creates the test user and
// executes systemd.
const boot = `mount -o remount,bind,rw /sys/fs/cgroup; mount -o remount,bind,rw /sys/fs/cgroup/systemd
useradd --create-home operator-1 && echo 'operator-1 ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/operator-1
exec /lib/systemd/systemd`

const (
	user = "operator-1"
	home = "/home/" + user
)

// machine is a container that runs Debian with systemd.
type machine struct {
	t         *testing.T
	container string
}

// startMachines starts machines with the given hostnames on an isolated Docker network.
func startMachines(t *testing.T, hosts ...string) map[string]*machine {
	t.Helper()
	if err := exec.Command("docker", "info").Run(); err != nil {
		t.Skip("Docker is not available: ", err)
	}
	if os.Geteuid() != 0 {
		t.Skip("debootstrap needs root")
	}
	run(t, ".", "./image.sh", image)
	network := fmt.Sprintf("parley-packages-%d-%s", os.Getpid(), strings.ToLower(t.Name()))
	run(t, ".", "docker", "network", "create", "--internal", network)
	t.Cleanup(func() { run(t, ".", "docker", "network", "rm", network) })

	machines := make(map[string]*machine)
	for _, host := range hosts {
		m := &machine{t, network + "-" + host}
		// systemd needs SYS_ADMIN for the mounts that restrict the service.
		run(t, ".", "docker", "create", "--name", m.container, "--hostname", host, "--network", network, "--network-alias", host,
			"--dns", "127.0.0.1", "--cgroupns", "private", "--cap-add", "SYS_ADMIN", "--security-opt", "apparmor=unconfined",
			"--tmpfs", "/run", "--tmpfs", "/run/lock", "--env", "container=docker", image, "sh", "-c", boot)
		t.Cleanup(m.remove)
		run(t, ".", "docker", "start", m.container)
		machines[host] = m
	}
	for _, m := range machines {
		m.eventually("sudo systemctl is-system-running", "running")
		m.must("! command -v go")
	}
	return machines
}

func (m *machine) remove() {
	if m.t.Failed() {
		journal, _ := m.try("sudo journalctl -u parley -n 40")
		m.t.Logf("the journal of %s:\n%s", m.container, journal)
	}
	run(m.t, ".", "docker", "rm", "--force", m.container)
}

// try runs a shell command as a user with sudo rights, and returns its combined output.
func (m *machine) try(command string) (string, error) {
	out, err := exec.Command("docker", "exec", "--user", user, "--workdir", home, m.container,
		"timeout", "300", "bash", "-o", "pipefail", "-c", "exec 2>&1; "+command).CombinedOutput()
	return strings.ReplaceAll(string(out), "\r", ""), err
}

// must runs a shell command, and fails the test unless the command succeeds and prints each of wants.
func (m *machine) must(command string, wants ...string) string {
	m.t.Helper()
	out, err := m.try(command)
	if err != nil {
		m.t.Fatalf("%s: %s: %v\n%s", m.container, command, err, out)
	}
	contains(m.t, out, wants...)
	return out
}

// eventually repeats a command until it prints want.
func (m *machine) eventually(command, want string) {
	m.t.Helper()
	m.until(command, want, func(out string) bool { return strings.Contains(out, want) })
}

// until retries a command until it succeeds and accept returns true for its output.
func (m *machine) until(command, want string, accept func(out string) bool) {
	m.t.Helper()
	for deadline := time.Now().Add(90 * time.Second); ; time.Sleep(300 * time.Millisecond) {
		out, err := m.try(command)
		if err == nil && accept(out) {
			return
		}
		if time.Now().After(deadline) {
			m.t.Fatalf("%s: %s: %v\n%swant:\n%s", m.container, command, err, out, want)
		}
	}
}

// put copies files or directories from dir on the test host to the user's home directory in the container. Each
// pattern must match exactly one name.
func (m *machine) put(dir string, patterns ...string) {
	m.t.Helper()
	for _, pattern := range patterns {
		paths, err := filepath.Glob(filepath.Join(dir, pattern))
		if err != nil || len(paths) != 1 {
			m.t.Fatalf("%s in %s: got %v, %v; want one file", pattern, dir, paths, err)
		}
		run(m.t, ".", "docker", "cp", paths[0], m.container+":"+home)
		m.must("sudo chown -R " + user + ": " + filepath.Base(paths[0]))
	}
}

// agentPID returns the PID of the parley service, or "0" if the service is stopped.
func (m *machine) agentPID() string {
	m.t.Helper()
	return strings.TrimSpace(m.must("systemctl show --value -p MainPID parley"))
}
