// Package sharedoutbox implements the protocol behind --outbox-at, with which agents keep their group jobs on other nodes.
//
// A [Host] serves a [Store] to the other agents and applies the policy to each caller. A [Client] is the Store of those
// agents: it forwards every call, and retries while the host is unavailable. Each server of a replicated outbox has a
// [ReplicatedHost], which redirects callers unless it is the leader.
//
// # Frames
//
// A call is a request on protocol.TopicSharedOutbox. Requests and replies have the same layout:
//
//	version:1 head-length:4 head headers body
//
// The head is the JSON form of the type request or reply. The headers and the body belong to the job, and the body of a
// reply may also be its result. A host rejects a request with unknown fields, so it never ignores a newer option.
//
// No frame names the host, and a host keeps nothing in memory that a client depends on. A client can therefore repeat
// a call at any node that has taken over the outbox.
//
// # Waiting for a job
//
// Thousands of callers may wait for results, so a wait does not hold a call open. The client reads the job and asks to be
// notified, and the host sends the job's ID on protocol.TopicJobChanged when the job has finished. Notifications are best
// effort; the client also polls, with exponential backoff.
package sharedoutbox
