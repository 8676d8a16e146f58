// Package session is the agent's side of the client protocol, which docs/reference/protocol.md specifies.
//
// One goroutine reads a session's frames and never waits for a call, since answers share the stream with calls.
// It passes each frame on:
//
//   - a send, request or broadcast to a call, which runs beside the others (call.go)
//   - a publish, push or message for the outbox to a lane, which keeps their order (lane.go, quiet.go)
//   - the frames of listeners and subscriptions to their attachments (attachment.go)
//   - the frames for a map to its lane (maps.go), where lists, watches and holds become attachments (mapattach.go)
//
// All frames for the client go through one buffer (output.go). All sessions share one [Memory].
// A client that stops working gets no further messages (heartbeat.go).
//
// The fast path needs no goroutine for a message: see [FastPath] and fastpath.go. It serves only success.
// Everything else takes the slow path, Agent.Deliver and the events of a listener, like an HTTP request.
package session
