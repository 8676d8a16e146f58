// Package client calls a running agent through its control socket. The commands in package cli use it, and package
// server is its counterpart in the agent.
//
// [Client] implements api.Agent with one HTTP request per call. Every error is an *api.Fault, which for a message
// reports whether it may have been delivered (transport.go, expectcontinue.go). A [Pipeline] sends many messages, and
// a [Receiver] runs a listener, each over one session of the client protocol (session.go). A [Directory] lets a
// process that is not a node look up and advertise services through the agent.
//
// The agent may run an older release than the command. The fallbacks for that are in compat.go.
package client
