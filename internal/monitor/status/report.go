package status

import (
	"encoding/json"
	"fmt"
	"strings"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/limit/overload"
	"github.com/parley-mesh/parley/internal/monitor/backlog"
	"github.com/parley-mesh/parley/internal/monitor/meter"
	"github.com/parley-mesh/parley/internal/monitor/replication"
)

// Report is a node's description of its own state. All times are from that node's clock.
type Report struct {
	Version  string    `json:"version"`  // the version of the Parley module
	Begun    time.Time `json:"begun"`    // when the query arrived
	Finished time.Time `json:"finished"` // when the report was complete
	Rates    Rates     `json:"rates"`    // message rates over the last five to ten seconds
	Files    Files     `json:"files"`    // the file descriptors of the process

	Limits     []meter.Limit `json:"limits,omitempty"`     // all resource limits
	Links      []Link        `json:"links,omitempty"`      // connectivity to all members, or to a sample in a large cluster
	Seeds      []Seed        `json:"seeds,omitempty"`      // the dead seeds; see [cluster.SeedStatus.Dead]
	Rejections []Rejection   `json:"rejections,omitempty"` // peers that recently failed authentication; see Recent
	Unheard    []Unheard     `json:"unheard,omitempty"`    // topics whose messages recently had no listener
	Waiting    []Waiting     `json:"waiting,omitempty"`    // the longest queues of the outbox, and others that are stuck
	Forbidden  []Forbidden   `json:"forbidden,omitempty"`  // messages that the policy recently rejected

	Handlers     []Handler `json:"handlers,omitempty"`      // most severe Trouble first
	MoreHandlers int       `json:"more_handlers,omitempty"` // the number of handlers that did not fit
	Reload       Reload    `json:"reload,omitzero"`
	DeadLetters  uint64    `json:"dead_letters,omitempty"` // the number of dead letters in the outbox
	Disk         Disk      `json:"disk,omitzero"`
	Reach        *Reach    `json:"reach,omitempty"`
	Exposed      []Exposed `json:"exposed,omitempty"` // the exposed ports that the requesting node may dial
	Maps         []Map     `json:"maps,omitempty"`    // reported only by agents

	Membership Membership `json:"membership,omitzero"`
	Stores     []Store    `json:"stores,omitempty"` // only stores with a fault

	Expires   time.Time `json:"expires,omitzero"`    // when the certificate expires, if the node has one
	ValidFrom time.Time `json:"valid_from,omitzero"` // the certificate's NotBefore, which may be in 1970
	Conflict  Conflict  `json:"conflict,omitzero"`   // the latest name conflict in the last 15 minutes

	Trust    *Trust         `json:"trust,omitempty"`    // nil without an identity
	Revoked  RevocationList `json:"revoked,omitzero"`   // zero without an identity
	Warnings []string       `json:"warnings,omitempty"` // the Problem of each warning from [cluster.Node.Warnings]

	Detail `json:"-"`
}

// Detail is the part of a Report that nodes exchange, but that commands do not print.
type Detail struct {
	Backlog     backlog.Report      `json:"backlog"`
	Replication *replication.Status `json:"replication,omitempty"`
	Overloads   []overload.Episode  `json:"overloads,omitempty"` // the destinations whose calls the node has recently shed
	OutboxUsage replication.Usage   `json:"outbox_usage"`        // how the node stores and handles group jobs

	// Activity is the node's work for groups, and the history of its backlog. It is nil if the report had no space for it.
	Activity *backlog.Activity `json:"activity,omitempty"`

	// MissedBroadcasts counts the broadcasts that the node or its listeners have missed within [Recent].
	MissedBroadcasts uint64 `json:"missed_broadcasts,omitempty"`
}

type wireReport struct {
	*Report
	*Detail
}

// RevocationList identifies the revocation list in effect on a node.
type RevocationList struct {
	Entries int    `json:"entries"` // the number of revoked names and serial numbers
	Digest  string `json:"digest"`  // equal for lists with the same entries
}

// Recent is how long a rejected peer or message remains in reports.
const Recent = 5 * time.Minute

// Rates holds the rates per second of sends, requests, pushes and broadcasts.
type Rates struct {
	Sent     float64 `json:"sent"`     // sent successfully
	Received float64 `json:"received"` // received and handled
	Failed   float64 `json:"failed"`   // failed in either direction
}

// Files counts file descriptors. A value is 0 if the operating system does not report it.
type Files struct {
	Open int `json:"open"` // in use
	Max  int `json:"max"`  // the soft limit
}

// Port is the result of checking a port. It is empty for a port that was not checked.
type Port string

// The results of a check.
const (
	Open    Port = "open"    // the port answered
	Refused Port = "refused" // the host answered that the port is closed
	Silent  Port = "silent"  // no answer, or no route
)

// Closed reports whether the port was checked and is not open.
func (p Port) Closed() bool { return p == Refused || p == Silent }

// Link describes the reporting node's connectivity to one member.
//
// For a failed member, only Gossip is checked, and for a leaf, nothing is checked. UDP is empty if the reporting node
// is a leaf, or if a member behind a load balancer or tunnel does not answer over UDP.
type Link struct {
	Peer     string    `json:"peer"`            // the member's name
	Addr     string    `json:"addr"`            // its gossip address
	Instance uint64    `json:"instance,string"` // the instance that was checked
	Failed   time.Time `json:"failed,omitzero"` // when the member was marked as failed
	Leaf     bool      `json:"leaf,omitempty"`  // the member is a leaf

	UDP    Port `json:"udp,omitempty"`    // the gossip port over UDP, in both directions
	Gossip Port `json:"gossip,omitempty"` // the gossip port over TCP

	At    string `json:"at,omitempty"`    // the address that was dialed, if it is not Addr
	Error string `json:"error,omitempty"` // why the member did not authenticate on an open port, or the error from a proxy
	Via   string `json:"via,omitempty"`   // the relay through which the member authenticated after the direct route failed

	// MTU is set if small UDP packets reach the member but full-size packets do not. It is the size in bytes
	// of the largest IP packet that arrived.
	MTU int `json:"mtu,omitempty"`

	RTT     time.Duration `json:"rtt_ns,omitempty"`    // the round-trip time of the latest probe
	Median  time.Duration `json:"median_ns,omitempty"` // the median round-trip time of recent probes
	Samples int           `json:"samples,omitempty"`   // the number of probes that Median is based on
}

// Seed is a seed through which the node could not join.
type Seed struct {
	Addr  string                 `json:"addr"`            // as configured, but without the command of an "exec:" seed
	Error string                 `json:"error"`           // the error from the last attempt
	Cause cluster.RejectionCause `json:"cause,omitempty"` // set if authentication failed
}

// Rejection is [cluster.Rejection] in a report.
type Rejection struct {
	Addr   string                 `json:"addr"`
	Name   string                 `json:"name,omitempty"`
	Cause  cluster.RejectionCause `json:"cause"`
	Reason string                 `json:"reason,omitempty"`
	First  time.Time              `json:"first"`
	Last   time.Time              `json:"last"`
	Ended  bool                   `json:"ended,omitempty"`
}

// Unheard counts the messages on one topic that found no listener.
type Unheard struct {
	Topic    string    `json:"topic"`          // the topic that the sender used
	Near     string    `json:"near,omitempty"` // a similar topic that has a listener
	From     string    `json:"from"`           // the latest sender
	Messages uint64    `json:"messages"`       // the number of messages since First
	First    time.Time `json:"first"`          // the time of the first message
	Last     time.Time `json:"last"`           // the time of the last message
}

// Waiting is the outbox's queue for one receiver.
type Waiting struct {
	Node     string    `json:"node"`            // the receiver
	Messages uint64    `json:"messages"`        // the number of queued messages
	Oldest   time.Time `json:"oldest,omitzero"` // when the oldest message was stored
	Why      string    `json:"why"`             // why the messages are waiting; a fixed phrase, because a handler's error could quote a message body
	Stuck    bool      `json:"stuck"`           // delivery makes no progress
}

// Conflict describes another node that used the reporting node's name.
type Conflict struct {
	Addr string    `json:"addr"` // its gossip address
	Time time.Time `json:"time"` // when the conflict was detected
}

const (
	maxReport = 128 << 10 // bytes
	maxList   = 64        // entries of each list in a report
)

func parseReport(b []byte) (*Report, error) {
	if len(b) > maxReport {
		return nil, fmt.Errorf("the report is %d bytes, the limit is %d", len(b), maxReport)
	}
	r := new(Report)
	wire := wireReport{r, &r.Detail}
	if err := json.Unmarshal(b, &wire); err != nil {
		return nil, fmt.Errorf("the report is malformed: %w", err)
	}
	if n := max(len(r.Limits), len(r.Links), len(r.Seeds), len(r.Rejections), len(r.Unheard), len(r.Waiting), len(r.Warnings), len(r.Forbidden), len(r.Handlers), len(r.Exposed), len(r.Maps),
		len(r.Membership.Alive), len(r.Membership.Missing), len(r.Stores)); n > maxList {
		return nil, fmt.Errorf("the report has a list of %d entries, the limit is %d", n, maxList)
	}
	if n := len(r.Backlog.Groups); n > backlog.MaxGroups {
		return nil, fmt.Errorf("the report has %d groups, the limit is %d", n, backlog.MaxGroups)
	}
	if n := strings.Count(r.Backlog.OutboxAt, ",") + 1; n > maxList {
		return nil, fmt.Errorf("the report lists %d outbox servers, the limit is %d", n, maxList)
	}
	if r.Activity != nil && exceedsLimits(r.Activity) {
		r.Activity = nil
	}
	r.Overloads, r.OutboxUsage = first(maxList, r.Overloads), boundUsage(r.OutboxUsage)
	if s := r.Replication; s != nil {
		s.Servers = first(maxList, s.Servers)
	}
	for i, h := range r.Handlers {
		r.Handlers[i].Topics, r.Handlers[i].Groups = first(maxScope, h.Topics), first(maxScope, h.Groups)
	}
	for i, s := range r.Stores {
		r.Stores[i].DamagedFiles = first(maxDamagedFiles, s.DamagedFiles)
	}
	if t := r.Trust; t != nil {
		t.Issuers, t.Contested = first(maxList, t.Issuers), first(maxList, t.Contested)
	}
	if r.Reach != nil {
		r.Reach.Homes = first(maxList, r.Reach.Homes)
	}
	// Reject values that decode but do not encode, such as a time zone of +24:00, because they would break the
	// caller's output.
	if _, err := json.Marshal(r); err != nil {
		return nil, fmt.Errorf("the report is malformed: %w", err)
	}
	return r, nil
}

func first[T any](n int, list []T) []T { return list[:min(n, len(list))] }
