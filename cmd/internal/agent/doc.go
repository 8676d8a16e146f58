// Package agent is the node behind the command line. An [Agent] is a parley.Node with a
// control socket, an optional HTTP gateway, and a [hub.Hub] that delivers messages to listener
// processes. A [Temporary] is the node of one command with --join. Both share [Node],
// which turns the library's errors into faults with an exit code and a next step.
//
// # Life cycle
//
// [Start] checks the [Config], binds the ports, and starts the node and its configured handlers.
// [Agent.Run] joins the cluster, tells systemd and the ready file, and stops the agent in the end.
// [Agent.Reload] applies the configuration file meanwhile.
//
// # Services of other processes
//
// A process beside the agent offers a service by a call that lasts ([Agent.Offer]).
// The offer ends with the connection, so a process that dies leaves nothing advertised.
package agent
