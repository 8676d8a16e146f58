// Package status lets a node report on itself: its version, limits, traffic and handlers, the
// members that it lists and misses, the peers and messages that it rejects,
// and the ports of other members that it can reach.
// "parley doctor", "parley top" and the agent's page compare these reports.
//
// Every node of package parley has a [Reporter] and answers the status query, a request on
// the reserved topic "$status". Query and [Report] are JSON, and readers ignore unknown keys.
//
// Any member may ask. A report has no keys, command lines or message bodies, and names only the topics
// that the policy lets the asking node send to. It quotes the last error of a handler in trouble, if the
// asking node may send to all topics of that handler.
//
// A node causes no traffic until it is asked.
// It then checks the ports of at most 24 members, at most once a second. A leaf checks six, and no node checks a leaf.
package status
