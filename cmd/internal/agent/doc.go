// Package agent is the node behind the command line. An [Agent] is a parley.Node with a
// control socket, an optional HTTP gateway, and a [Hub] that delivers messages to listener
// processes. A [Client] is the short-lived node of one verb with --join. Both share [Node],
// which turns the library's errors into faults with an exit code and a next step.
//
// # What "handled" means
//
// A message is handled when a listener has confirmed or answered it. The agent's own output
// counts only as far as [Print] allows, since that output is often a log that nobody reads.
// The sender learns of a missing listener in one of three ways:
//
//   - A send, a request or a reliable broadcast is rejected as NOT DELIVERED.
//   - A message of an outbox stays in that outbox, which lists the reason.
//   - A push has no answer, so its node queries the receiver first.
//
// # Services of other processes
//
// A process beside the agent offers a service by a call that lasts ([Agent.Offer]).
// The offer ends with the connection, so a process that dies leaves nothing advertised.
package agent
