package api

// Subscription is a pattern that a node subscribes to. With Error it is a node whose subscriptions are unknown.
type Subscription struct {
	Pattern string `json:"pattern,omitempty"`
	Node    string `json:"node"`
	Group   string `json:"group,omitempty"`  // the subscription group, without "@"
	Policy  string `json:"policy,omitempty"` // one of the Policy constants; empty if no policy is in the way
	Error   string `json:"error,omitempty"`
}

// What policies do to the messages that this node would publish for a Subscription.
const (
	PolicyDenied   = "denied"   // this node's policy excludes the subscriber
	PolicyRejected = "rejected" // the subscriber's policy rejects them
	PolicyUnknown  = "unknown"  // the subscriber's node has not said whether its policy accepts them
)

// Miss is a message that found no receiver. Without a Kind it is a group that was looked for: Node, or any.
type Miss struct {
	Kind  string `json:"kind,omitempty"`
	Node  string `json:"node,omitempty"` // or group
	Topic string `json:"topic,omitempty"`

	// Accepted marks a message that was published or stored all the same. Scripts do that in loops, so the node looks only now and then.
	Accepted bool `json:"accepted,omitempty"`
}

// Nearby has the receivers that a Miss may have been meant for. It rests on a sample of the nodes, so an
// empty field proves nothing.
type Nearby struct {
	Subscriber     Subscription `json:"subscriber,omitzero"`         // of the topic
	InPlaceOfGroup bool         `json:"in_place_of_group,omitempty"` // the group has no members, and that of Subscriber has its name
	Listener       string       `json:"listener,omitempty"`          // for a publish: a node that listens to the topic
	Topics         []string     `json:"topics,omitempty"`            // that the members of the group listen to
}
