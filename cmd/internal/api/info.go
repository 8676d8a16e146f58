package api

import "time"

// Info describes an agent.
type Info struct {
	Name      string            `json:"name"`
	Cluster   string            `json:"cluster,omitempty"`
	Instance  string            `json:"instance"`  // hexadecimal
	Addr      string            `json:"addr"`      // gossip
	BindHost  string            `json:"bind_host"` // where services of this node are to listen
	Services  map[string]string `json:"services"`  // name to URL
	Socket    string            `json:"socket"`
	Profile   string            `json:"profile"`
	Encrypted bool              `json:"encrypted"` // gossip
	Identity  *Identity         `json:"identity,omitempty"`
	Insecure  bool              `json:"insecure,omitempty"` // other machines reach it, and nothing proves who they are
	Members   *MemberCounts     `json:"members,omitempty"`  // nil from an agent that predates it
	Tags      map[string]string `json:"tags"`
	PID       int               `json:"pid"`
	Started   time.Time         `json:"started"`
	Version   string            `json:"version"`
	Limits    Limits            `json:"limits"`
	Listeners int               `json:"listeners"`           // attached with "listen"
	Topics    []string          `json:"topics,omitempty"`    // patterns of the listeners, sorted
	NotReady  bool              `json:"not_ready,omitempty"` // the agent is still joining, or is stopping
	Print     string            `json:"print,omitempty"`     // the value of --print
	Handlers  []Handler         `json:"handlers,omitempty"`
	Seeds     []Seed            `json:"seeds,omitempty"`
	HTTP      *Gateway          `json:"http,omitempty"`
	Monitor   string            `json:"monitor,omitempty"` // URL of the page
	DataDir   string            `json:"data_dir,omitempty"`
	Outbox    *OutboxInfo       `json:"outbox,omitempty"` // nil without a data directory
	Stats     any               `json:"stats"`
}

// Seed is an address that the agent joins through.
type Seed struct {
	Addr  string    `json:"addr"`
	Tried time.Time `json:"tried,omitzero"`  // time of the last attempt
	Self  bool      `json:"self,omitempty"`  // the address is the agent's own
	Error string    `json:"error,omitempty"` // why the last attempt failed
}

// Event is one change of the cluster.
type Event struct {
	Type   string    `json:"type"` // joined, updated, left, failed, conflict, lagged
	Time   time.Time `json:"time"`
	Member *Member   `json:"member,omitempty"`
	Lost   int       `json:"lost,omitempty"` // lagged: how many events were missed
}

// MemberCounts are the members that an agent lists, itself included, by status.
type MemberCounts struct {
	Alive  int `json:"alive"`
	Left   int `json:"left"`
	Failed int `json:"failed"`
}
