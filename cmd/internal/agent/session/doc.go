// Package session implements the agent's side of the client protocol, which docs/reference/protocol.md specifies. A
// session is one long-lived connection from a client library or a command. Package server authenticates the
// connection and calls [Serve], and package frame provides the encoding.
//
// One goroutine reads a session's frames. It never waits for a call, because answers arrive on the same connection.
// It dispatches each frame by type:
//
//   - A send, request or broadcast becomes a concurrent call (call.go).
//   - A publish, push or stored message joins a queue, called a lane, that preserves its order (lane.go, quiet.go).
//   - A frame for a listener or subscription goes to its attachment (attachment.go).
//   - A map operation joins that map's lane (maps.go). Lists, watches and holds become attachments (mapattach.go).
//   - A query becomes an attachment that schedules a request to each of its nodes (query.go).
//
// All frames for the client go through one buffer (output.go), and all sessions share one [Memory] budget. A client
// that stops answering pings receives no further messages (heartbeat.go).
//
// The [FastPath] sends a message without a goroutine, but handles only success (fastpath.go). Everything else takes
// the slow path through [Agent], as an HTTP request does.
package session
