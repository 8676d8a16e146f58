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
