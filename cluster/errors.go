package cluster

import (
	"errors"
	"fmt"
	"net"
	"strings"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/dial"
	"github.com/parley-mesh/parley/cluster/internal/mlnet"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/seeds"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/protocol/wiretext"
	"github.com/parley-mesh/parley/internal/wiring"
)

// Errors to test for with errors.Is. Methods wrap them with the operation and the node concerned.
var (
	// ErrUnknownNode means that no member has the given name.
	ErrUnknownNode = errors.New("unknown node")
	// ErrLeft means that the member left the cluster gracefully.
	ErrLeft = errors.New("node has left the cluster")
	// ErrNoService means that the member is alive but does not offer the service.
	ErrNoService = errors.New("no such service")
	// ErrNotFetched means that the result depends on data that this node does not have yet: a member's services (see
	// Node.Advertise) or, with Config.LeavesOnDemand, a leaf's record. A node that has reached none of its seeds, or a
	// leaf without a home, returns this error instead of ErrUnknownNode or ErrEmptyGroup; see LookupError.NoHome.
	ErrNotFetched = await.ErrNotFetched

	// ErrFailed means that the member stopped responding.
	ErrFailed = roster.ErrFailed

	// ErrUnproven means that the member's certificate has expired or was revoked; the wrapping error reports
	// which. Like ErrFailed, it has a NodeFailed method.
	ErrUnproven = roster.ErrUnproven

	// ErrAlive means that Forget was given the name of a live member.
	ErrAlive = errors.New("node is alive")

	// ErrNameTaken means that the node stopped because another node is running under the same name.
	ErrNameTaken = errors.New("name taken by another node")

	// ErrKeyMismatch means that a seed uses a different gossip key, or that only one of the two nodes has a
	// key.
	ErrKeyMismatch = errors.New("does not share this node's gossip key")

	// ErrHungUp means that a seed accepted the connection and closed it without a reply.
	ErrHungUp = mlnet.ErrHungUp

	// ErrRefused means that a seed responded, but this node does not list it as alive. For example, the seed runs
	// a version that is too old, the seed is leaving, or MaxMembers has been reached.
	ErrRefused = errors.New("responded, but is leaving or was rejected as a member (see this node's log)")

	// ErrSelf means that a seed is this node itself. An error of Node.Join also matches it if the seed is another
	// address, such as a load balancer's, that led only to this node.
	ErrSelf = seeds.ErrSelf

	// ErrUnreachableFrom means that a seed cannot connect to this node, and this node did not become a leaf. Either
	// this node advertises a loopback address, or a DialBackError gives the reason.
	ErrUnreachableFrom = errors.New("cannot reach this node")

	// ErrGossipBusy means that the capacity for best-effort broadcasts is exhausted; see GossipBusyError.
	ErrGossipBusy = errors.New("too many best-effort broadcasts")

	// ErrAttached means that the node already has a broadcast.Broadcaster.
	ErrAttached = errors.New("gossip already has a consumer")

	// ErrClosed means that the node has stopped. It also matches net.ErrClosed.
	ErrClosed error = closedError{}
)

type closedError struct{}

func (closedError) Error() string        { return "node is closed" }
func (closedError) Is(target error) bool { return target == net.ErrClosed }

// ConfigError reports an invalid field of [Config].
type ConfigError struct {
	Field string
	Err   error
}

func (e *ConfigError) Error() string { return fmt.Sprintf("cluster: config: %s: %v", e.Field, e.Err) }
func (e *ConfigError) Unwrap() error { return e.Err }

// AddressError reports a malformed address.
type AddressError struct {
	Addr   string // as given
	Reason string
}

func (e *AddressError) Error() string { return fmt.Sprintf("address %q %s", e.Addr, e.Reason) }

// SeedError reports why joining through one seed failed. Err is typically [ErrKeyMismatch], [ErrHungUp], [ErrRefused],
// [ErrSelf], [ErrUnreachableFrom], a [*CertificateError], or a DNS or network error.
type SeedError struct {
	Seed string // as given
	Err  error
}

func (e *SeedError) Error() string {
	verb := errors.As(e.Err, new(*CertificateError))
	for _, known := range []error{ErrKeyMismatch, ErrHungUp, ErrSelf, ErrRefused, ErrUnreachableFrom} {
		verb = verb || errors.Is(e.Err, known)
	}
	if verb {
		return fmt.Sprintf("seed %s %v", e.Seed, e.Err)
	}
	return fmt.Sprintf("seed %s: %v", e.Seed, e.Err)
}
func (e *SeedError) Unwrap() error { return e.Err }

// CertificateError reports that this node and a seed do not accept each other's certificate, in either
// direction, or that only one of them has a certificate.
type CertificateError struct {
	Reason string // such as "responded, but node2 is refused: it is revoked"
	Remedy string // such as `issue a new certificate with "parley ca issue NAME"`
	Err    error  // such as identity.ErrRevoked; nil if the reason is unknown or only one side has a certificate
}

func (e *CertificateError) Error() string { return e.Reason + "; " + e.Remedy }
func (e *CertificateError) Unwrap() error { return e.Err }

// JoinError reports that joining failed through every seed.
type JoinError struct {
	Seeds []*SeedError
	// Cause is the context's cause if the context was done first, or an error stating that no seeds were given.
	Cause error
}

func (e *JoinError) Error() string {
	var texts []string
	for _, err := range e.Unwrap() {
		texts = append(texts, err.Error())
	}
	return "cluster: join: " + strings.Join(texts, "; ")
}

func (e *JoinError) Unwrap() []error {
	var errs []error
	if e.Cause != nil {
		errs = append(errs, e.Cause)
	}
	for _, seed := range e.Seeds {
		errs = append(errs, seed)
	}
	return errs
}

// LookupError reports why a node or its service is unavailable. It wraps [ErrUnknownNode], [ErrLeft],
// [ErrFailed], [ErrUnproven], [ErrNoService], [ErrNotFetched] or, for a group, [ErrEmptyGroup].
type LookupError struct {
	Node     string
	Service  string    // empty if the error concerns the node rather than a service
	Since    time.Time // for ErrLeft, ErrFailed and ErrUnproven: when that happened, by the local clock, if known
	Instance uint64    // for ErrLeft, ErrFailed, ErrUnproven and ErrNoService: the instance of the node
	// For ErrUnknownNode, ErrFailed, ErrEmptyGroup and ErrNotFetched: set if peers reject this node's certificate,
	// which is then the likely cause.
	Refusal Refusal
	// For ErrFailed and ErrNotFetched: set if this node cannot query the cluster. This node is then a leaf without
	// a home, which lists unreachable nodes as failed, an observer that cannot reach the members that would know, or a
	// node that has reached none of its seeds.
	NoHome bool
	// For ErrUnknownNode and ErrEmptyGroup: live nodes and groups with similar names, closest match first. In a large
	// cluster, the list may be omitted while many lookups fail.
	Similar   []string
	Elsewhere string   // for ErrNoService: the advertised endpoint, if Config.Endpoints and EndpointDomains do not allow it
	Offers    []string // for ErrNoService: up to 16 services that the node does offer, sorted
	More      int      // for ErrNoService: the number of services omitted from Offers
	Err       error
}

func (e *LookupError) Error() string { return "cluster: lookup " + e.Node + ": " + e.Reason() }
func (e *LookupError) Unwrap() error { return e.Err }

// Reason returns the text of Error without the operation, such as "unknown node (did you mean node2?)".
func (e *LookupError) Reason() string {
	switch {
	case !e.Since.IsZero():
		ago := time.Since(e.Since).Round(time.Millisecond)
		if ago >= time.Second {
			ago = ago.Round(time.Second)
		}
		reason := fmt.Sprintf("%v (%v ago, at %s)", e.Err, ago, e.Since.Format(time.TimeOnly))
		if e.Refusal.Node != "" {
			reason += fmt.Sprintf(", and %s %s", e.Refusal.Node, e.Refusal.Reason)
		} else if e.NoHome {
			reason += ", or only appears so because " + dial.ErrNoHome.Error()
		}
		return reason
	case e.Refusal.Node != "" && e.NoHome:
		return fmt.Sprintf("cannot look it up, because %s %s", e.Refusal.Node, e.Refusal.Reason)
	case e.Refusal.Node != "":
		return fmt.Sprintf("%v, or only appears so because %s %s", e.Err, e.Refusal.Node, e.Refusal.Reason)
	case errors.As(e.Err, new(wiring.ObserverGap)), errors.As(e.Err, new(*wiring.NotJoinedError)):
		return fmt.Sprintf("cannot look it up, because %v", e.Err)
	case e.NoHome:
		return fmt.Sprintf("cannot look it up, because %v", dial.ErrNoHome)
	case len(e.Similar) > 0:
		return fmt.Sprintf("%v ("+wiretext.DidYouMean+"%s?)", e.Err, strings.Join(e.Similar, " or "))
	case e.Elsewhere != "":
		return fmt.Sprintf("%v: %s is offered at %s, which is not the node's own address; allow it with Config.Endpoints, or Config.EndpointDomains for a DNS name", e.Err, e.Service, e.Elsewhere)
	case e.Service != "" && e.More > 0:
		return fmt.Sprintf("%v: %s (it offers %s and %d more)", e.Err, e.Service, strings.Join(e.Offers, ", "), e.More)
	case e.Service != "" && len(e.Offers) > 0:
		return fmt.Sprintf("%v: %s (it offers %s)", e.Err, e.Service, strings.Join(e.Offers, ", "))
	case e.Service != "":
		return fmt.Sprintf("%v: %s (it offers none)", e.Err, e.Service)
	}
	return e.Err.Error()
}

// GossipBusyError reports that a node sends more best-effort broadcasts than its rate limit or its network allows. It
// wraps [ErrGossipBusy].
type GossipBusyError struct {
	Size       int           // size of the rejected payload, in bytes
	Rate       float64       // messages per second that this node can send
	Members    int           // cluster size, which determines Rate
	RetryAfter time.Duration // time until the message would be accepted, unless others are sent first
}

func (e *GossipBusyError) Error() string {
	return fmt.Sprintf("cluster: %v: this node can send %.0f messages per second to a cluster of %d; retry in %v",
		ErrGossipBusy, e.Rate, e.Members, e.RetryAfter.Round(10*time.Millisecond))
}
func (e *GossipBusyError) Unwrap() error { return ErrGossipBusy }
