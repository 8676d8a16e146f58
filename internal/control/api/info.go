package api

import (
	"time"

	"github.com/parley-mesh/parley/internal/monitor/replication"
)

type Info struct {
	Name      string            `json:"name"`
	Cluster   string            `json:"cluster,omitempty"`
	Instance  string            `json:"instance"`  // hexadecimal
	Addr      string            `json:"addr"`      // gossip address
	BindHost  string            `json:"bind_host"` // the host on which this node's services should listen
	Services  map[string]string `json:"services"`  // name to URL
	Socket    string            `json:"socket"`
	Profile   string            `json:"profile"`
	Encrypted bool              `json:"encrypted"` // gossip is encrypted
	Identity  *Identity         `json:"identity,omitempty"`
	Insecure  bool              `json:"insecure,omitempty"` // reachable from other machines without authentication
	Members   MemberCounts      `json:"members"`
	Leaf      *Leaf             `json:"leaf,omitempty"`   // nil for a member
	Guests    int               `json:"guests,omitempty"` // leaves for which this node is a home
	Tags      map[string]string `json:"tags"`
	PID       int               `json:"pid"`
	Started   time.Time         `json:"started"`
	Version   string            `json:"version"`
	Limits    Limits            `json:"limits"`
	Listeners int               `json:"listeners"`           // number attached with "listen"
	Topics    []string          `json:"topics,omitempty"`    // patterns of the listeners, sorted
	NotReady  bool              `json:"not_ready,omitempty"` // /readyz would fail, for a reason other than the handlers
	Print     string            `json:"print,omitempty"`     // the value of --print
	Handlers  []Handler         `json:"handlers,omitempty"`  // handlers in the configuration
	Attached  []Handler         `json:"attached,omitempty"`  // other listeners and subscribers that answer messages
	Ports     []Port            `json:"ports,omitempty"`
	Maps      []MapInfo         `json:"maps,omitempty"`
	Reload    *Reload           `json:"reload,omitempty"` // the latest reload
	Seeds     []Seed            `json:"seeds,omitempty"`
	HTTP      *Gateway          `json:"http,omitempty"`
	Monitor   string            `json:"monitor,omitempty"` // URL of the live page
	DataDir   string            `json:"data_dir,omitempty"`
	Outbox    *OutboxInfo       `json:"outbox,omitempty"`    // nil without a data directory
	OutboxAt  string            `json:"outbox_at,omitempty"` // the host of the shared outbox, or its comma-separated servers
	Stats     any               `json:"stats"`

	// Replication is nil unless the agent is a server of a replicated outbox.
	Replication *replication.Status `json:"replication,omitempty"`

	EventHandlers []EventHandler `json:"event_handlers,omitempty"`

	// NotReadyReason explains NotReady.
	NotReadyReason string `json:"not_ready_reason,omitempty"`

	// NotJoined explains that the agent expects other nodes, and has reached none since it started. It can still be ready.
	NotJoined string `json:"not_joined,omitempty"`

	// Restricted means that the caller has access only through the socket's Unix group. The response then omits command
	// lines, Seeds, Reload and EventHandlers.
	Restricted bool `json:"restricted,omitempty"`
}

// Leaf describes an agent that other nodes reach through its homes.
type Leaf struct {
	Homes  []string `json:"homes"`  // the homes that are currently connected; never nil
	Reason string   `json:"reason"` // why the agent is a leaf, as readable text
}

type Seed struct {
	Addr  string    `json:"addr"`
	Tried time.Time `json:"tried,omitzero"`  // time of the last attempt
	Self  bool      `json:"self,omitempty"`  // the address is the agent's own
	Error string    `json:"error,omitempty"` // why the last attempt failed
}

type Event struct {
	Type   string    `json:"type"` // joined, updated, left, failed, conflict, lagged
	Time   time.Time `json:"time"`
	Member *Member   `json:"member,omitempty"`
	Lost   int       `json:"lost,omitempty"` // lagged: how many events were missed
}

// MemberCounts counts an agent's members by status, including the agent itself.
type MemberCounts struct {
	Alive  int `json:"alive"`
	Left   int `json:"left"`
	Failed int `json:"failed"`
	Away   int `json:"away,omitempty"` // the failed nodes that are leaves with valid certificates
}

// HTTPStats are a gateway's counters since it started.
type HTTPStats struct {
	Connections        int    // open now
	ConnectionsRefused uint64 // over the total or per-network limit
	Requests           uint64 // including rejected ones
	HostRefused        uint64 // requests for a host name that is not the gateway's
	OriginRefused      uint64 // requests from a disallowed web origin
	Unauthorized       uint64 // requests without a valid token or ticket
	TooLarge           uint64 // bodies over the limit
	TooSlow            uint64 // bodies that did not arrive in time
	Busy               uint64 // calls refused because a limit was reached
	Streams            int    // event streams and websockets, open now
	StreamsRefused     uint64 // over the limit
	StreamsCutOff      uint64 // closed because the client did not read, or did not answer a ping
	StreamsLost        uint64 // events and messages that slow streams missed
	Panics             uint64 // recovered in handlers
}
