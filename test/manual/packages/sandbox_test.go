//go:build integration

package packages_test

import "testing"

// A connection to the port "outer" makes the agent dial TCP, accept TCP, and dial a unix socket.
const chainOfPorts = `
[[port]]
name = "outer"
to = "127.0.0.1:6001"
[[port]]
name = "inner"
node = "alone"
listen = "127.0.0.1:6001"
[[port]]
name = "inner"
to = "/run/postgresql/.s.PGSQL.5432"
`

func TestPortsInTheSandbox(t *testing.T) {
	m := startNode(t)
	m.must("sudo systemd-run --property RuntimeDirectory=postgresql " +
		"systemd-socket-activate --inetd --accept --listen /run/postgresql/.s.PGSQL.5432 tr a-z A-Z")
	m.eventually("sudo chmod 777 /run/postgresql/.s.PGSQL.5432", "") // the mode that PostgreSQL gives it
	m.must("echo '" + chainOfPorts + "' | sudo tee -a /etc/parley/agent.toml && sudo systemctl reload parley")
	m.must("echo hello | sudo parley connect alone outer", "HELLO")
}

func TestServiceWaitsForItsHandlersAndSurvivesTheirLackOfMemory(t *testing.T) {
	m := startNode(t)
	m.must("systemctl show --property OOMPolicy parley", "OOMPolicy=continue")
	m.must(`printf '[[handler]]\nworker = "test -e /var/lib/parley/fixed && cat"\n' | sudo tee -a /etc/parley/agent.toml`)
	m.must("sudo systemctl restart --no-block parley")
	m.eventually("systemctl show --property StatusText parley", "has not started yet")
	m.must("systemctl show --property ActiveState parley", "activating")
	m.must("sudo touch /var/lib/parley/fixed && sudo systemctl start parley && sudo parley info --ready")
}
