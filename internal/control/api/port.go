package api

import "time"

// Paths at the control socket for ports by name.
const (
	// PathConnect answers 101 with UpgradePort once the agent has reached a port of a node.
	PathConnect = "/v1/connect"

	// PathExpose streams a PortCall for each connection that a command's port needs. The command answers at
	// PathExpose/ID: with ParamReason if it cannot dial its program, and else by UpgradePort.
	PathExpose = "/v1/expose"

	// UpgradePort is the protocol of tunnel.Lend. It follows one byte, as after PathDial.
	UpgradePort = "parley-port"

	ParamReason = "reason"
)

// PortTarget is a port of a node or group, and how to wait for it.
type PortTarget struct {
	Node, Name string
	Timeout    time.Duration // until it is connected
	Wait       bool          // for the node, the port and its program
}

// PortCall asks a command for a connection to its program.
type PortCall struct {
	ID string `json:"id,omitempty"` // empty: the port is offered now
}

// Port is a port that an agent offers, or one of another node for which it listens.
type Port struct {
	Name   string   `json:"name"`
	To     string   `json:"to,omitempty"` // the address of the offered program
	Groups []string `json:"groups,omitempty"`
	Node   string   `json:"node,omitempty"`   // the node or group that has the port
	Listen string   `json:"listen,omitempty"` // the local address for it

	Connections int    `json:"connections"`    // open now
	Down        string `json:"down,omitempty"` // why the latest connection could not be made
}
