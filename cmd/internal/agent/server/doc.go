// Package server exposes an agent's API over HTTP. Package agent starts the servers and implements their [Backend].
//
//   - [Serve] serves the control socket, for the agent's user, root and the socket's group. Streams are JSON lines.
//   - [ServeHTTP] serves the gateway, a TCP port that requires a token and offers only the public routes. Streams are
//     server-sent events or a WebSocket.
//   - [Monitor] serves a read-only port that requires no token.
//
// The control socket and the gateway share their routes (routes.go), parameters (params.go) and handlers
// (handlers.go). Message bodies are sent raw, and all other bodies as JSON. Both can upgrade a connection to the
// client protocol and hand it to package session (session.go, websocket.go).
//
// A caller's rights come from its user ID, token (keyring.go) or ticket, and each route declares the rights that it
// requires (authorize.go).
//
// At the gateway, a request first passes the connection limit (conns.go) and the host, origin and token checks
// (guard.go). Memory, streams and durations are limited (limits.go), and api.HTTPStats counts the rejections. The
// tests compare every response of the gateway with openapi.json.
package server
