// Package wiring declares what the components of a node (cluster, unicast, broadcast, pubsub, outbox and netconn) and
// the agent share beyond their public APIs.
// A component exposes its implementation through package friend.
//
//   - handlers.go: the optional methods of the agent's handler
//   - errors.go, socketerror.go: the errors that one component recognizes in another
//   - options.go: settings and call options that only Parley itself may set
//   - intercept.go: the implementation of parley.Config.Intercept
//   - shutdown.go: draining all components concurrently
//   - handoff.go, keyedqueue.go: handlers that queue messages, so that a slow one delays only its own topic
//   - fencing.go: dropping late messages from a node's previous instance
//   - jobslot.go: the handler slot of a stored job
//   - topics.go: the directory that matches publishers with subscribers
//   - ports.go: the ports that an agent exposes
package wiring
