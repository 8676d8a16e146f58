//go:build integration

package packages_test

import "testing"

// startNode returns a machine whose service runs the node "alone".
func startNode(t *testing.T) *machine {
	need(t, "docker", "debootstrap")
	m := startMachines(t, "host1")["host1"]
	m.put(release(t, "", "linux/amd64"), deb)
	m.must("sudo apt-get install ./" + deb)
	m.must(`sudo sed -i '1i http = "127.0.0.1:7950"' /etc/parley/agent.toml`) // makes the agent create a token file
	startAlone(m)
	return m
}

func TestServiceOfAnotherUser(t *testing.T) {
	m := startNode(t)
	m.must("sudo useradd --system shop && sudo systemctl reload parley")
	const service = "sudo systemd-run --quiet --uid shop --property SupplementaryGroups=parley-clients "
	const asShop = service + "--pipe "

	m.must(service + "--unit listener parley listen --topic who --exec whoami")
	m.must(service + "--unit subscriber parley subscribe news")
	m.eventually(asShop+"parley request --topic who alone x", "shop")
	m.must(asShop+"parley send --topic who alone hello", "handled by alone")
	m.eventually(asShop+"parley publish news extra && sudo journalctl -u subscriber", "extra")
	t.Log("a service in the group sends, listens and subscribes")

	before := m.agentPID()
	for _, command := range []string{"leave", "reload", "keys list"} {
		m.must("! "+asShop+"parley "+command, "permission denied")
	}
	for _, secret := range []string{"/etc/parley/identity/node.key", "/run/parley/alone.token", "/var/lib/parley"} {
		m.must("sudo test -e "+secret+" && ! "+asShop+"cat "+secret, "Permission denied")
	}
	if m.agentPID() != before {
		t.Error("the agent has stopped")
	}
	t.Log("the service can neither administer the agent nor read a secret")

	const advice = "sudo usermod -aG parley-clients " + user
	m.must("! parley members", advice)
	m.must(advice)
	m.must("sudo -u "+user+" parley members", "alone")
	t.Log("a user outside the group is told how to join it")

	m.must("cd /run/parley && sudo systemctl stop parley && sudo systemctl start parley && test -S alone.sock")
	t.Log("a restart recreates the socket in the same directory, which a container's bind mount requires")

	// Simulate an upgrade from an earlier package, which did not create the group.
	m.must("sudo groupdel parley-clients && sudo groupadd --system takes-its-number && sudo dpkg --unpack " + deb)
	m.must("sudo systemctl daemon-reload && sudo systemctl restart parley && sudo dpkg --configure parley")
	m.must("grep ^http /etc/parley/agent.toml && stat -c '%G %a' /run/parley/alone.sock", "parley-clients 660")
	t.Log("an upgrade adds the group and keeps an edited agent.toml, and the service starts even if the upgrade is interrupted")
}
