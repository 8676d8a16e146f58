package api

// Subscription is a pattern that a node subscribes to. If Error is set, it represents a node whose subscriptions are
// unknown.
type Subscription struct {
	Pattern string `json:"pattern,omitempty"`
	Node    string `json:"node"`
	Group   string `json:"group,omitempty"`  // the subscription group, without "@"
	Policy  string `json:"policy,omitempty"` // one of the Policy constants; empty if no policy blocks the messages
	Error   string `json:"error,omitempty"`
}

// Values of Subscription.Policy, which describe how policies affect the messages that this node would publish.
const (
	PolicyDenied   = "denied"   // this node's policy excludes the subscriber
	PolicyRejected = "rejected" // the subscriber's policy rejects the messages
	PolicyUnknown  = "unknown"  // the subscriber's node has not reported its policy decision
)

// Miss describes a message that found no receiver. If Kind is empty, it describes a failed group lookup, and Node is
// the group or is empty for all groups.
type Miss struct {
	Kind  string `json:"kind,omitempty"`
	Node  string `json:"node,omitempty"` // a node or group
	Topic string `json:"topic,omitempty"`

	// Accepted means that the message was published or stored anyway. The search for likely receivers is then
	// rate-limited, because scripts send such messages in loops.
	Accepted bool `json:"accepted,omitempty"`
}

// Nearby lists the receivers that a Miss may have been meant for. It is based on a sample of the nodes, so an empty
// field proves nothing.
type Nearby struct {
	Subscriber Subscription `json:"subscriber,omitzero"` // a subscriber to the topic
	// InPlaceOfGroup means that the addressed group has no members, and that Subscriber is in a subscription group of
	// that name.
	InPlaceOfGroup bool     `json:"in_place_of_group,omitempty"`
	Listener       string   `json:"listener,omitempty"` // for a publish: a node that listens to the topic
	Topics         []string `json:"topics,omitempty"`   // topics that the group's members listen to
}
