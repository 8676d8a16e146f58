// Package server serves an agent's API over HTTP.
//
//   - [Serve] answers on the control socket, for the agent's user, root and the socket's group.
//     Streams are lines of JSON.
//   - [ServeHTTP] is the gateway: a TCP port for holders of a token. It serves only the routes with a
//     public path. Streams are server-sent events or a websocket.
//   - [Monitor] is a read-only port without a token.
//
// The control socket and the gateway share the routes (routes.go), their parameters (params.go) and
// the handlers (handlers.go). Message bodies travel raw; all other bodies are JSON.
//
// Each caller has rights, by its user or by its token (keyring.go) or ticket, and each route names those that it needs (authorize.go).
//
// Each server also has a door to the client protocol of package session: an upgrade (session.go) and a websocket.
//
// At the gateway a request first passes the connection limit (conns.go) and the checks of host
// name, origin and token (guard.go). Memory, streams and times are bounded (limits.go), and
// api.HTTPStats counts the rejections. Tests compare openapi.json with every response of the gateway.
package server
