//go:build integration

package packages_test

import (
	"testing"

	"github.com/parley-mesh/parley/internal/stamp"
	"github.com/parley-mesh/parley/test/manual/internal/clipboard"
)

const (
	laterVersion = "99.0.0" // an upgrade from the development version
	deb          = "parley_*_linux_amd64.deb"
)

// completeBash is a script that prints the completions that a new bash offers for "parley mem".
const completeBash = `. /usr/share/bash-completion/bash_completion; __load_completion parley
COMP_LINE='parley mem' COMP_POINT=10; _parley_complete; echo "${COMPREPLY[@]}"`

func TestDeb(t *testing.T) {
	need(t, "docker", "debootstrap")
	machines := startMachines(t, "host1", "host2", "worker-7", "laptop")
	host1, host2 := machines["host1"], machines["host2"]
	dist, next := release(t, "", "linux/amd64"), release(t, laterVersion, "linux/amd64")

	for _, m := range machines {
		m.put(dist, deb, "SHA256SUMS")
		follow(t, map[string]*machine{"host1": m}, stepsOf(t, "From a package"))
	}
	host1.must("! systemctl is-active parley && ! systemctl is-enabled parley")
	host1.must("man parley-send && man parley-ca-issue && man parley", "PARLEY-SEND(1)", "PARLEY-CA-ISSUE(1)", "PARLEY(1)")
	host1.must(completeBash, "members")
	host1.must("ls /usr/share/zsh/vendor-completions/_parley /usr/share/fish/vendor_completions.d/parley.fish /usr/share/doc/parley/docs/start/install.md")
	t.Log("the deb installs, with manual pages and completion")

	host1.must("! sudo systemctl start parley")
	host1.eventually("sudo journalctl -u parley", "parley init")
	host1.eventually("systemctl status --full parley || true", `Status: "the identity in /etc/parley/identity cannot be used`)
	host1.must("sudo systemctl stop parley")
	t.Log("without an identity the service fails and reports how to fix it")

	follow(t, machines, stepsOf(t, "Run the systemd service"))
	follow(t, machines, stepsOf(t, "Run an application under its own user"))
	host1.must("ps -o user= -p "+host1.agentPID(), "parley")
	host1.must("! parley members")
	host1.must("sudo parley agent --check --config /etc/parley/agent.toml", "is valid")
	host2.must(`sudo sed -i '/^# \[\[handler/,+2s/^# //' /etc/parley/agent.toml`)
	host2.must("sudo systemctl reload parley")
	host1.must("sudo parley request --topic shout node2 hello", "HELLO")
	t.Log("two services exchange messages, and a reload starts the sample handler")

	host1.must("sudo ls /etc/parley/ca/ca.key && ! sudo -u parley cat /etc/parley/ca/ca.key")
	autoscale := stepsOf(t, "Autoscale with cloud-init")
	invitations := follow(t, machines, autoscale[:1])
	followCloudInit(machines["worker-7"], invitations)
	follow(t, machines, autoscale[1:])
	host1.eventually("sudo parley ping --count 1 worker-7", "worker-7")
	t.Log("the commands for cloud-init join a machine under its hostname")

	followLaptop(machines["laptop"], clipboard.Invitation.FindString(host1.must("sudo parley ca invite laptop")))
	t.Log("a laptop's agent starts with its user's systemd")

	host1.must("echo '# mine' | sudo tee -a /etc/parley/agent.toml")
	host1.must("sudo parley send --outbox node2 --topic nobody-listens kept")
	before := host1.agentPID()
	host1.must("rm " + deb)
	host1.put(next, deb)
	follow(t, machines, stepsOf(t, "Upgrade a package"))
	if host1.agentPID() == before {
		t.Error("the upgrade did not restart the agent")
	}
	host1.must("sudo parley info", "v"+laterVersion)
	host1.must("sudo parley doctor || true", "v"+stamp.Development, "v"+laterVersion)
	host1.must("systemctl is-enabled parley && grep mine /etc/parley/agent.toml")
	host2.must("sudo systemctl stop parley && sudo apt-get install --reinstall ./" + deb + " && ! systemctl is-active parley")
	host2.must("sudo systemctl start parley")
	t.Log("an upgrade restarts a running agent, but does not start a stopped one")

	before = host2.agentPID()
	host2.must(`printf '#!/bin/sh\nexit 101\n' | sudo install /dev/stdin /usr/sbin/policy-rc.d`)
	host2.must("sudo apt-get install --reinstall ./" + deb + " && sudo rm /usr/sbin/policy-rc.d")
	if host2.agentPID() != before {
		t.Error("the upgrade restarted the agent although policy-rc.d forbids it")
	}

	host2.must("sudo apt-get remove -y parley && ! pgrep -x parley && ! command -v parley && ls /etc/parley/agent.toml")
	host2.must("! ls /etc/systemd/system/*.wants/parley.service")
	follow(t, machines, stepsOf(t, "Remove a package"))
	host1.must("! pgrep -x parley && ! ls /etc/parley/agent.toml")
	host1.must("sudo apt-get install ./" + deb + " && sudo systemctl start parley")
	host1.must("sudo parley outbox ls", "nobody-listens")
	t.Log("the identity and a stored message survive a purge")
}

func TestArchive(t *testing.T) {
	need(t, "docker", "debootstrap")
	machines := startMachines(t, "host3")
	m := machines["host3"]
	m.put(release(t, "", "linux/amd64"), "parley_*_linux_amd64.tar.gz", "SHA256SUMS")
	follow(t, machines, stepsOf(t, "From an archive"))
	m.must("man parley-send", "PARLEY-SEND(1)")
	m.must(completeBash, "members")
	startAlone(m)
	t.Log("the archive's unit runs the program in /usr/local/bin")
}

// The rpm's install scripts receive different arguments from the deb's. Debian's rpm command runs them in the same way
// as other distributions do, so the test can use the Debian image.
func TestRPM(t *testing.T) {
	need(t, "docker", "debootstrap")
	m := startMachines(t, "host1")["host1"]
	m.put(release(t, "", "linux/amd64"), "parley_*_linux_amd64.rpm")
	m.put(release(t, laterVersion, "linux/amd64"), "parley_*_linux_amd64.rpm")
	const rpm = "sudo rpm --force-debian --nodeps " // the rpm database has no record of files from Debian packages

	m.must(rpm+"-i parley_"+stamp.Development+".*.rpm", "Parley is installed")
	startAlone(m)
	m.must("echo '# mine' | sudo tee -a /etc/parley/agent.toml")
	m.must(rpm + "-U parley_" + laterVersion + "_linux_amd64.rpm")
	m.must("sudo parley info", "v"+laterVersion)
	m.must("systemctl is-enabled parley && grep mine /etc/parley/agent.toml")
	m.must(rpm+"-e parley", "kept the node's identity", "kept the stored messages")
	m.must("! pgrep -x parley && ! ls /usr/share/doc/parley && sudo ls /etc/parley/identity/node.key")
	t.Log("the rpm installs, upgrades a running agent, and uninstalls")
}

// startAlone starts the service as the node "alone", with a manually issued certificate.
func startAlone(m *machine) {
	m.t.Helper()
	m.must("parley ca issue --init alone && sudo cp -rT alone /etc/parley/identity && sudo chown -R parley: /etc/parley/identity")
	m.must("sudo systemctl enable --now parley && sudo parley members", "alone", "alive")
}
