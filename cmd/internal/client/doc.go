// Package client calls a running agent through its control socket.
//
// [Client] implements api.Agent. Every error is an *api.Fault, and one for a message says whether
// the message may have been delivered (transport.go, expectcontinue.go). [Directory] lets a process that is
// not a node look up and offer services through the agent.
//
// A [Pipeline] sends many messages, and a [Receiver] runs a listener, each over one session of the
// client protocol (session.go).
//
// The agent may be of an earlier release. A call whose meaning such an agent would change by
// ignoring a parameter uses a path of its own, which that agent rejects.
package client
