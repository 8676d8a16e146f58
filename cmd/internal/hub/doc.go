// Package hub decides which listener of an agent gets a message, and what its sender is told.
// A [Hub] is the handler of the agent's node. Listeners and subscribers attach to it, read events
// and answer them; the hub does not know whether they run in this process or behind a socket.
//
// # The way of a message
//
// A message enters in entry.go, or on the fast path of fastpath.go. decide.go says who decides it, from the role and
// the presence of each listener. route.go then gives it to a listener, or lets it wait in the queues of those that
// could take it (queue.go). No goroutine waits for it there: each change of a listener moves its messages on.
// resume.go brings a stored job back to the client that had it before a reconnect.
//
// # What "handled" means
//
// A message is handled when the listener that decides it has answered or confirmed it. The agent's own output
// counts only as far as [Print] allows, since that output is often a log that nobody reads.
// The sender learns of a missing listener in one of three ways:
//
//   - A send, a request or a reliable broadcast is rejected as NOT DELIVERED.
//   - A message of an outbox stays in that outbox, which lists the reason.
//   - A push has no answer, so its node queries the receiver first.
//
// A message whose sender no longer waits is acknowledged, and a rejection would lose it. So a draining listener still
// gets those that have arrived, and they wait a minute for a command that is down or for a listener's successor.
package hub
