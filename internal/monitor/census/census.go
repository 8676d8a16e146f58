// Package census defines the entries with which package pubsub reports a cluster's subscriptions to the parley command.
package census

// Entry represents one node's subscriptions with one pattern and group, or a node whose subscriptions are unknown.
type Entry struct {
	Node    string
	Pattern string
	Group   string // with its "@"; empty outside of groups
	Denied  bool   // the asking node's policy excludes the subscriber
	Err     error  // why the node did not answer; then only Node is set
}
