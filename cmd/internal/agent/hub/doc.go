// Package hub routes an agent's incoming messages to its listeners, and returns their results to the senders.
//
// Package agent installs a [Hub] as its node's message handler. Listeners and subscribers attach to the Hub, read
// events from it and answer them (attach.go, subscriber.go). They may run in the agent (package runner) or in another
// process (packages session and server); the Hub treats both alike.
//
// # The path of a message
//
// A message enters in entry.go or fastpath.go. decide.go selects the listeners that are responsible for its result,
// based on their roles and states. route.go hands the message to a free listener, or queues it for all that could
// take it (queue.go). A queued message has no goroutine, and is routed again whenever one of its listeners changes.
// window.go sends ordered messages ahead to a client that keeps their order.
// After a reconnect, resume.go returns a stored job to the client that was running it. isolation.go runs a job alone
// after a crash, and abandoned.go keeps a job away from a listener in which it hangs.
//
// # What "handled" means
//
// A message is handled when the responsible listener has answered or confirmed it. Printing by the agent itself
// counts only if [Print] allows it, because that output is often a log that nobody reads. If there is no listener:
//
//   - A send, a request or a reliable broadcast is rejected as NOT DELIVERED.
//   - A stored message stays in the sender's outbox, which lists the reason.
//   - A push has no reply, so the sending node queries the receiver first.
//
// Rejecting a message that has already been acknowledged would lose it. A draining listener therefore still receives
// such messages. They also wait up to a minute for a failed command to recover, or for a replacement listener.
package hub
