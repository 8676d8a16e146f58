// Package status lets a node report on itself: its version, limits and traffic, the
// peers that it rejects, and the ports of other members that it can reach.
// "parley doctor", "parley top" and the agent's page compare these reports.
//
// Every node of package parley has a [Reporter] and answers the status query, a request on
// the reserved topic "$status". Query and [Report] are JSON, and readers ignore unknown keys.
//
// Any member may ask. A report has no keys and no message bodies, and names only the topics
// that the policy lets the asking node send to. A node causes no traffic until it is asked.
// It then checks the ports of at most 24 members, at most once a second.
package status
