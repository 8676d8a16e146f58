// Package status provides health and diagnostic reports for nodes. A report covers a node's version, limits, traffic and
// handlers, its view of the membership, the peers and messages that it has rejected, and which ports of other members it
// can reach. "parley doctor", "parley top" and the agent's web page are built on these reports.
//
// The main names are:
//   - [Reporter] produces a node's reports. Every parley.Node has one.
//   - [Reporter.Report] returns the local node's [Report].
//   - [Reporter.Ask] fetches any node's report, with options in a [Query].
//   - [Link] describes the connectivity and latency to one member.
//   - [Handler] and [Store] describe the health of handlers and storage.
//   - [Reporter.Flows] and [Reporter.Events] return the recent traffic and membership history.
//
// # Protocol
//
// Every parley.Node answers the status query, which is a request on the reserved topic "$status". The [Query] and the
// [Report] are encoded as JSON, and readers ignore unknown keys.
//
// # Access control
//
// Any member may request a report. A report never contains keys, command lines or message bodies. It lists only topics
// to which the policy allows the requesting node to send, and those of that node's own rejected messages. It includes
// the last error of an unhealthy handler only if the requesting node may send to all of that handler's topics.
//
// # Cost
//
// A Reporter causes no traffic until it is queried. It then checks the ports of at most 24 members, at most once per
// second. A leaf checks its homes and at most four other members. No node checks the ports of a leaf.
package status
