// Package hub decides which listener of an agent gets a message, and what its sender is told.
// A [Hub] is the handler of the agent's node. Listeners and subscribers attach to it, read records
// and answer them; the hub does not know whether they run in this process or behind a socket.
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
package hub
