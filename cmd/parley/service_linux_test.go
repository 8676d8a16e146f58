//go:build integration

package main

import (
	"os"
	"os/exec"
	"regexp"
	"strconv"
	"strings"
	"testing"
)

// packageMounts gives a mount namespace its own /etc, /var/lib and /home, with the package's configuration and user,
// and the user "me". The stand-in for systemctl starts nothing.
const packageMounts = `set -e
mount -t tmpfs -o mode=755 test /home
for dir in /etc /var/lib; do
  mkdir -p /home/.upper$dir /home/.work$dir
  mount -t overlay test -o lowerdir=$dir,upperdir=/home/.upper$dir,workdir=/home/.work$dir $dir
done
sed -i '/^parley:/d; /^me:/d' /etc/passwd /etc/group
printf 'parley:x:54500:54500::/var/lib/parley:/bin/false\nme:x:54501:54501::/home/me:/bin/sh\n' >>/etc/passwd
printf 'parley:x:54500:\nme:x:54501:\n' >>/etc/group
mkdir -p /etc/parley /home/me /home/bin
mount -t tmpfs -o mode=755 test /etc/parley
mkdir -p /var/lib/parley
mount -t tmpfs -o mode=700 test /var/lib/parley
mkdir -m 700 /home/run /home/me/run
chown parley: /home/run
chown -R me: /home/me
cp agent.toml /etc/parley/
cp "$(command -v parley)" /home/bin/
printf '#!/bin/sh\nexec env HOME=/home/root SUDO_USER=me PARLEY_SOCKET_DIR=/home/run "$@"\n' >/home/bin/sudo
printf '#!/bin/sh\n' >/home/bin/systemctl
chmod -R 755 /home/bin
echo mounted >&2
exec cat`

// packagedMachine is a machine on which the package is installed.
type packagedMachine struct {
	h   *host
	pid string // a process in its mount namespace
}

func (h *host) packagedMachine() packagedMachine {
	h.t.Helper()
	if err := exec.Command("unshare", "--mount", "setpriv", "--version").Run(); err != nil || os.Geteuid() != 0 {
		h.t.Skip("needs root, unshare and setpriv")
	}
	h.script("agent.toml", repositoryFile(h.t, "deploy/systemd/agent.toml"))
	h.script("mounts", packageMounts)
	p := h.bash("umask 022; chmod 644 agent.toml; exec unshare --mount bash mounts")
	p.awaitStderr("mounted")
	return packagedMachine{h, strconv.Itoa(p.cmd.Process.Pid)}
}

// start runs a command line as user, with the home directory of "me". The fake sudo works only for root.
func (m packagedMachine) start(user, line string) *process {
	const enter = `exec nsenter --mount --target "$TARGET" setpriv --reuid "$AS" --regid "$AS" --clear-groups ` +
		`env -C /home -u XDG_STATE_HOME -u XDG_CONFIG_HOME -u XDG_RUNTIME_DIR -u PARLEY_CLUSTER ` +
		`HOME=/home/me PARLEY_SOCKET_DIR=/home/me/run PATH="/home/bin:$PATH" bash -c "$LINE"`
	return m.h.bash(enter, "TARGET="+m.pid, "AS="+user, "LINE="+line)
}

func (m packagedMachine) must(user, line string) string {
	m.h.t.Helper()
	p := m.start(user, line)
	if code := p.wait(); code != 0 {
		m.h.t.Fatalf("%s: exit code %d: %s", line, code, p.Err())
	}
	return p.out.String()
}

// advice runs a command that must fail, and returns the command that its error advises.
func (m packagedMachine) advice(line string) string {
	m.h.t.Helper()
	p := m.start("root", line)
	p.wantExit(1)
	return quotedCommand(m.h.t, p.Err(), "sudo ")
}

// startService runs the command of the systemd unit, on loopback.
func (m packagedMachine) startService(flags string) *process {
	return m.start("parley", "PARLEY_SOCKET_DIR=/home/run exec parley agent --config /etc/parley/agent.toml --bind 127.0.0.1:0 --monitor 127.0.0.1:0 "+flags)
}

// moveRecipe returns the commands with which docs/operations/deployment.md moves the files of node1 to the service.
func moveRecipe(t *testing.T) string {
	_, section, _ := strings.Cut(repositoryFile(t, "docs/operations/deployment.md"), "\n## Move a node to the service\n")
	section, _, _ = strings.Cut(section, "sudo systemctl")
	var commands []string
	for _, match := range regexp.MustCompile(`(?m)^host1\$ (sudo .*)`).FindAllStringSubmatch(section, -1) {
		commands = append(commands, match[1])
	}
	return strings.Join(commands, " && ")
}

func TestNodesOfTheTutorialMoveToTheService(t *testing.T) {
	h := newHost(t)
	h.installProgram()
	host1, host2 := h.packagedMachine(), h.packagedMachine()
	one := host1.start("me", "exec parley init node1 node2 --bind 127.0.0.1:0")
	one.awaitStdout("node2: parley agent")
	invitation := regexp.MustCompile(`parley1\S+`).FindString(one.out.String())
	two := host2.start("me", "exec parley agent --bind 127.0.0.1:0 --join "+invitation)
	two.awaitStderr("joined")

	// host1 follows the manual, and moves with a stored message.
	host2.must("me", "parley leave")
	two.wantExit(0)
	host1.must("me", "parley send --outbox node2 'stored before the move' && parley leave")
	one.wantExit(0)
	advice := host1.advice("sudo parley init --setup node1 node2")
	recipe := moveRecipe(t)
	if want := strings.ReplaceAll(recipe, "~", "/home/me") + " && sudo systemctl enable --now parley"; advice != want {
		t.Errorf("init advises\n%s\nwant, as in the manual,\n%s", advice, want)
	}
	host1.must("root", "test ! -e /etc/parley/ca && "+recipe)
	one = host1.startService("--ready-file /home/run/ready")
	addr := one.AwaitReady("/proc/" + host1.pid + "/root/home/run/ready")

	// host2 follows the error's advice, which is the same without the invitation.
	advice = host2.advice("sudo parley agent --setup --join " + invitation)
	if without := host2.advice("sudo parley agent --setup"); without != advice {
		t.Errorf("with the invitation the advice is\n%s\nand without it\n%s", advice, without)
	}
	host2.must("root", advice)
	host2.startService("--join " + addr).awaitStdout("stored before the move")

	host1.must("root", "sudo parley ca invite --socket /home/run/node1.sock node3")
	host1.must("parley", "! cat /etc/parley/ca/ca.key")
}

func TestInitWithSudoWarnsOfTheUsersCA(t *testing.T) {
	h := newHost(t)
	h.installProgram()
	m := h.packagedMachine()
	m.must("me", "parley init --setup node1 --bind 127.0.0.1:0")
	p := m.start("root", "sudo parley init --setup web1 --bind 127.0.0.1:0")
	p.wantExit(0)
	p.awaitStderr("separate from the one whose CA is in /home/me/.local/state/parley/ca")
}
