// Package agent implements the long-running node behind "parley agent".
//
// An [Agent] combines a parley.Node with a control socket and an optional HTTP gateway (package server), a [hub.Hub]
// that routes incoming messages to listeners, and the configured handlers (package runner), maps (package mapset) and
// ports (package tunnel). A [Temporary] is the short-lived node of a command that uses --join. Both embed [Node],
// which sends messages (deliver.go) and converts the library's errors into faults with an exit code and advice
// (explain.go).
//
// # Life cycle
//
// [Start] validates the [Config], binds the sockets, and starts the node and its handlers. [Agent.Run] joins the
// cluster, reports readiness to systemd and the ready file, and eventually shuts the agent down. [Agent.Reload]
// applies a changed configuration file to a running agent.
package agent
