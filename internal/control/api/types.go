package api

import (
	"time"

	"github.com/parley-mesh/parley/internal/text/display"
)

type Identity struct {
	Dir    string            `json:"dir"`
	Serial string            `json:"serial"`
	From   time.Time         `json:"from"`
	Until  time.Time         `json:"until"`
	Tags   map[string]string `json:"tags,omitempty"` // certified tags
	Keys   []string          `json:"keys"`           // IDs of the gossip keys, the active one first

	Trust   *Trust   `json:"trust,omitempty"`
	Refusal *Refusal `json:"refusal,omitempty"` // the latest rejection; cleared when a peer accepts the certificate
}

// Trust mirrors status.Trust, which documents the fields. Importing that package would link the whole node into every
// client. The agent converts between the two types, so the compiler checks that they match.
type Trust struct {
	LocalPolicy     string `json:"local_policy,omitempty"`
	PublishedPolicy string `json:"published_policy,omitempty"`

	AuthorityEnd time.Time `json:"authority_end,omitzero"`
	Renews       bool      `json:"renews,omitempty"`
	Overdue      bool      `json:"overdue,omitempty"`
	RenewalError string    `json:"renewal_error,omitempty"`

	Charter        string    `json:"charter,omitempty"`
	Signed         time.Time `json:"signed,omitzero"`
	Forked         bool      `json:"forked,omitempty"`
	LacksGossipKey bool      `json:"lacks_gossip_key,omitempty"`
	Issuer         bool      `json:"issuer,omitempty"`
	Issuers        []string  `json:"issuers,omitempty"`
	Contested      []string  `json:"contested,omitempty"`
}

// Refusal reports that a peer has rejected this node's certificate.
type Refusal struct {
	Node   string    `json:"node"` // the peer
	Time   time.Time `json:"time"`
	Reason string    `json:"reason"`
	Remedy string    `json:"remedy"`
}

type Gateway struct {
	URL       string `json:"url"`                  // for clients on this machine
	Addr      string `json:"addr"`                 // the bound address
	TokenFile string `json:"token_file,omitempty"` // empty unless the agent generated the token
}

// Limits are the maximum body sizes that an agent sends, in bytes.
type Limits struct {
	Message int `json:"message_bytes"`
	Gossip  int `json:"best_effort_broadcast_bytes"`
}

type Member struct {
	Name     string            `json:"name"`
	Addr     string            `json:"addr"`            // gossip address
	Status   string            `json:"status"`          // alive, left, failed
	Tags     map[string]string `json:"tags"`            // never nil
	Services map[string]string `json:"services"`        // name to URL
	Instance string            `json:"instance"`        // hexadecimal
	Epoch    uint64            `json:"epoch"`           // orders the instances of one name
	Since    time.Time         `json:"since"`           // when this node observed the change to Status
	Self     bool              `json:"self,omitempty"`  // the node that answered the call
	Stale    bool              `json:"stale,omitempty"` // the node has changed its services since they were fetched
	Leaf     bool              `json:"leaf,omitempty"`  // it cannot be dialed at Addr, and is reached through its homes
	// Homes lists a leaf's homes. If the answering node is a leaf without homes, its member list is incomplete.
	Homes []string      `json:"homes,omitempty"`
	Away  bool          `json:"away,omitempty"` // a failed leaf whose certificate is valid
	Route display.Route `json:"way,omitzero"`   // route of the answering node's latest connection to this member
}

type Pong struct {
	Took time.Duration `json:"took"`          // nanoseconds
	Via  string        `json:"via,omitempty"` // the relay, if there was one

	Member string `json:"-"` // the group member that was pinged; sent as HeaderNode
}

type TagChange struct {
	Set    map[string]string `json:"set,omitempty"`    // tags to add or replace
	Delete []string          `json:"delete,omitempty"` // keys to remove
}

// Values of KeyChange.Do.
const (
	KeysList   = "list"
	KeysAdd    = "add" // add a new key, without using it yet
	KeysUse    = "use"
	KeysRemove = "remove"
	KeysRotate = "rotate" // add, use, and remove the old keys
)

type KeyChange struct {
	Do string `json:"do"`
	ID string `json:"id,omitempty"` // ID of the key to use or remove
}

type KeyReport struct {
	ID    string     `json:"id,omitempty"` // ID of the new key
	Nodes []NodeKeys `json:"nodes"`        // sorted by name

	Warnings []string `json:"warnings,omitempty"` // warnings about the nodes' revocation lists
}

type NodeKeys struct {
	Node   string   `json:"node"`
	Status string   `json:"status"`          // alive, left, failed
	Keys   []string `json:"keys,omitempty"`  // IDs, the active one first
	Error  string   `json:"error,omitempty"` // why the change failed on this node
}

// Providers are the live nodes that offer a service, by name.
type Providers struct {
	Providers map[string]Provider `json:"providers"`
	Overdue   []string            `json:"overdue,omitempty"` // nodes that may offer the service, but did not send their services in time
}

type Provider struct {
	URL      string `json:"url"`
	Instance string `json:"instance"` // the node's instance, in hexadecimal
}

// Offer is a service that another process on the agent's machine offers.
type Offer struct {
	Session  string // identifies the process, which may replace its own offers
	Service  string
	Endpoint string // ":PORT" of the agent's host, or a URL
	Shared   bool   // the service may be reached through the gossip port; never set for a plain endpoint
}
