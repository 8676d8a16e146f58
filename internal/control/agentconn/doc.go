// Package agentconn calls a running agent through its control socket. The commands and the public package client are
// both built on it, so it must not depend on the node's packages. Package server is its counterpart in the agent.
//
// [Client] makes one HTTP request for each call. Every error is an *api.Fault, which reports whether a message may have
// been delivered (transport.go, expectcontinue.go). A [Pipeline] sends many messages, and a [Receiver] runs a listener,
// each over one session of the client protocol (session.go).
//
// Package client instead uses a [Link], which carries all of its calls and streams over one [SharedSession].
//
// An agent of Parley 0.5 or older is refused before any request reaches it (version.go).
package agentconn
