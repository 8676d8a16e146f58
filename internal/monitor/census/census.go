// Package census defines the type in which package pubsub lists a cluster's subscriptions for the parley program.
package census

// Entry represents one node's subscriptions with one pattern and group, or a node whose subscriptions are unknown.
type Entry struct {
	Node    string
	Pattern string
	Group   string // with its "@"; empty outside of groups
	Denied  bool   // the asking node's policy excludes the subscriber
	Err     error  // why the node did not answer; then only Node is set
}
