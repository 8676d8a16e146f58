package api

import "time"

// Control socket paths and parameters for named ports.
const (
	// PathConnect responds with 101 and UpgradePort once the agent has connected to a node's port.
	PathConnect = "/v1/connect"

	// PathExpose streams a PortCall for each incoming connection to a port that a command exposes. The command answers
	// each call with a request to PathExpose/ID. That request upgrades to UpgradePort, or carries ParamReason if the
	// command cannot connect to the exposed program.
	PathExpose = "/v1/expose"

	// UpgradePort is the protocol of tunnel.Lend. As with PathDial, the caller sends one byte before the protocol
	// starts.
	UpgradePort = "parley-port"

	ParamReason = "reason"
)

// PortTarget identifies a port of a node or group, and specifies how to wait for it.
type PortTarget struct {
	Node, Name string
	Timeout    time.Duration // time limit for connecting
	Wait       bool          // wait for the node, the port and its program
}

// PortCall asks the command that exposes a port to connect to the program behind it.
type PortCall struct {
	ID string `json:"id,omitempty"` // empty in the first call, which announces that the port is offered
}

// Port describes a port that an agent offers, or a remote port for which it listens locally.
type Port struct {
	Name   string   `json:"name"`
	To     string   `json:"to,omitempty"` // the address of the offered program
	Groups []string `json:"groups,omitempty"`
	Node   string   `json:"node,omitempty"`   // the node or group that has the port
	Listen string   `json:"listen,omitempty"` // the local listening address

	Connections int    `json:"connections"`    // open now
	Down        string `json:"down,omitempty"` // why the latest connection could not be made
}
