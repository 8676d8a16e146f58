// Package agentconn calls a running agent through its control socket. The commands and the public package client are
// both built on it, so it must not depend on the node's packages. Package server is its counterpart in the agent.
//
// A [Client] has a [Link], which carries all messages, listeners and maps over one [SharedSession] of the client
// protocol. Administration and diagnostics use one HTTP request for each call (transport.go). Every error is an
// *api.Fault, which reports whether a message may have been delivered.
//
// An agent of Parley 0.5 or older is refused before any request reaches it (version.go).
package agentconn
