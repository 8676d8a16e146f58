// Package charter defines the signed documents that decide who belongs to a cluster, and the rules for checking and
// merging them. It does no networking: package trust exchanges the documents, and package identity enforces them.
//
//   - The [Charter] records the CA's decisions: invitations, revocations, issuers, the policy and the gossip key.
//     An [Editor] signs each change as a new [SignedCharter], also called an edition. Concurrent editions are merged.
//     A node that has a recent edition gets only a [Delta].
//   - An [Invitation] is the secret of one [Grant] in the charter. A node uses it to sign its own name and public
//     key. That signature is the node's admission.
//   - A [NodeCert], called a pass in the stored formats, is a certificate that contains an admission. By signing it,
//     an issuer states only that the invitation was open and that the node is not revoked. Every node verifies the
//     admission itself, so an issuer cannot admit nodes.
//   - The register holds the latest certificates of the nodes that were invited by name, which makes such an
//     invitation single-use.
//
// A [State] is an immutable snapshot of the editions and the register. A [Store] holds and persists the State of one
// identity.
package charter

import (
	"bytes"
	"cmp"
	"crypto/ed25519"
	"errors"
	"fmt"
	"maps"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/protocol/valid"
)

const (
	MaxGrants  = 20_000
	MaxPolicy  = 1 << 20 // bytes
	maxTags    = 16
	maxStamp   = 1 << 53
	maxTrusted = 16
)

// Lifetime is the default validity period of a node certificate.
const Lifetime = 30 * 24 * time.Hour

// Stamp is a timestamp that orders the CA's decisions. It is the Unix time in milliseconds, increased if necessary to
// exceed the previous stamp.
type Stamp int64

func (s Stamp) Time() time.Time { return time.UnixMilli(int64(s)) }

// Charter records the CA's decisions. A CA never removes a published decision, so any two of its charters can be merged
// into their union.
type Charter struct {
	Stamp     Stamp            `json:"stamp"` // stamp of the latest decision
	Lifetime  time.Duration    `json:"lifetime"`
	Grants    map[ID]Grant     `json:"grants"`
	Revoked   map[string]Stamp `json:"revoked"`           // by name or pattern; grants up to and including the stamp are revoked
	Serials   []string         `json:"serials,omitempty"` // serial numbers of revoked certificates, sorted
	Policy    Policy           `json:"policy,omitzero"`
	Copies    []Digest         `json:"copies,omitempty"`  // digests of local policies to ignore, sorted; see IgnoreCopies
	Trusted   [][]byte         `json:"trusted,omitempty"` // CA certificates of an external PKI, sorted
	GossipKey GossipKey        `json:"gossip_key"`
}

// Policy is the published access policy. It is zero if none has been published.
type Policy struct {
	Stamp Stamp  `json:"stamp"`
	Text  []byte `json:"text"`
}

// GossipKey identifies the current gossip key by its digest. The secret itself is sent separately from the charter.
type GossipKey struct {
	Stamp  Stamp  `json:"stamp"`
	Digest Digest `json:"digest"`
}

// Grant is the right to use a name and its tags, or any name that matches a pattern.
type Grant struct {
	Name  string   `json:"name"`
	Tags  []string `json:"tags,omitempty"` // KEY=VALUE, sorted
	Stamp Stamp    `json:"stamp"`

	// Invitation is the public key with which an invited node's admission is verified.
	Invitation ed25519.PublicKey `json:"invitation,omitempty"`
	Until      int64             `json:"until,omitempty"`  // deadline for first use, in Unix seconds
	Closed     bool              `json:"closed,omitempty"` // set by Editor.Withdraw or CloseUnused; never for a pattern

	// Certificate and Serial identify the CA-signed certificate of an adopted node.
	Certificate Digest `json:"certificate,omitzero"`
	Serial      string `json:"serial,omitempty"`

	// Keys holds the node's public key once the CA knows it. More than one key means that the name is contested.
	Keys []Key `json:"keys,omitempty"`

	// The grant has the issuer role if Appointed is later than Dismissed. Dismissed is also set when the invitation is
	// withdrawn.
	Appointed Stamp `json:"appointed,omitempty"`
	Dismissed Stamp `json:"dismissed,omitempty"`
}

func (g Grant) isOpenTo(key Key) bool {
	return slices.ContainsFunc(g.Keys, key.Equal) || len(g.Keys) == 0 && !g.Closed
}

// isWithdrawn reports whether the invitation was withdrawn with [Editor.Withdraw].
//
// The signed format records a withdrawal in Dismissed. It does not use Closed for a pattern, because that would reject
// the nodes that the pattern has already admitted.
func (g Grant) isWithdrawn() bool { return g.Dismissed != 0 && (g.Closed || IsPattern(g.Name)) }

func IsPattern(name string) bool { return strings.Contains(name, "*") }

func Matches(pattern, name string) bool {
	matches, _ := path.Match(pattern, name) // * is the only special character in a valid pattern
	return matches
}

func validPattern(name string) error {
	if codec.ValidName(strings.ReplaceAll(name, "*", "x")) != nil {
		return fmt.Errorf("%.80q is not a valid name or pattern; use 1 to %d of a-z A-Z 0-9 . _ - *, not starting with . _ or -", name, valid.MaxName)
	}
	return nil
}

func validTags(tags []string) error {
	if len(tags) > maxTags {
		return fmt.Errorf("too many tags: %d, the limit is %d", len(tags), maxTags)
	}
	for _, tag := range tags {
		key, value, _ := strings.Cut(tag, "=")
		if err := valid.TagKey(key); err != nil {
			return err
		}
		if valid.Service(value) != nil {
			return fmt.Errorf("tag %s: a certified value may contain only a-z A-Z 0-9 . _ - /, not %.80q", key, value)
		}
	}
	return nil
}

func (c *Charter) validate() error {
	switch {
	case len(c.Grants) > MaxGrants:
		return fmt.Errorf("it has more than %d invitations; use one pattern invitation for short-lived machines", MaxGrants)
	case len(c.Policy.Text) > MaxPolicy:
		return fmt.Errorf("its policy is larger than %d bytes", MaxPolicy)
	case len(c.Trusted) > maxTrusted:
		return fmt.Errorf("it trusts more than %d additional CAs", maxTrusted)
	case c.Stamp <= 0 || c.Stamp > maxStamp || c.Lifetime < time.Second:
		return errors.New("its timestamp or lifetime is out of range")
	}
	stamps := []Stamp{c.Policy.Stamp, c.GossipKey.Stamp}
	for name, stamp := range c.Revoked {
		if err := validPattern(name); err != nil {
			return err
		}
		stamps = append(stamps, stamp)
	}
	for _, g := range c.Grants {
		if err := g.validate(); err != nil {
			return err
		}
		stamps = append(stamps, g.Stamp, g.Appointed, g.Dismissed)
	}
	if slices.Max(stamps) > c.Stamp { // such an entry would override later decisions
		return errors.New("one of its entries is newer than the charter itself")
	}
	return nil
}

func (g *Grant) validate() error {
	if err := cmp.Or(validPattern(g.Name), validTags(g.Tags)); err != nil {
		return err
	}
	if size := len(g.Invitation); size != 0 && size != ed25519.PublicKeySize {
		return fmt.Errorf("the invitation for %s is malformed", g.Name)
	}
	if IsPattern(g.Name) && (g.Appointed != 0 || len(g.Keys) > 0) {
		return fmt.Errorf("%s is a pattern, but only a single node can be an issuer", g.Name)
	}
	return nil
}

// mergeCharters returns the union of the charters' decisions, in newly allocated maps. The order of the arguments
// does not matter.
func mergeCharters(charters ...*Charter) *Charter {
	all := &Charter{Grants: make(map[ID]Grant), Revoked: make(map[string]Stamp)}
	for _, c := range charters {
		all.Stamp = max(all.Stamp, c.Stamp)
		all.Lifetime = max(all.Lifetime, c.Lifetime)
		for id, g := range c.Grants {
			all.Grants[id] = g.merge(all.Grants[id])
		}
		for name, stamp := range c.Revoked {
			all.Revoked[name] = max(all.Revoked[name], stamp)
		}
		all.Serials = union(all.Serials, c.Serials, strings.Compare)
		all.Copies = union(all.Copies, c.Copies, Digest.compare)
		all.Trusted = union(all.Trusted, c.Trusted, bytes.Compare)
		if cmp.Or(cmp.Compare(c.Policy.Stamp, all.Policy.Stamp), bytes.Compare(c.Policy.Text, all.Policy.Text)) > 0 {
			all.Policy = c.Policy
		}
		if cmp.Or(cmp.Compare(c.GossipKey.Stamp, all.GossipKey.Stamp), c.GossipKey.Digest.compare(all.GossipKey.Digest)) > 0 {
			all.GossipKey = c.GossipKey
		}
	}
	return all
}

func (g Grant) merge(other Grant) Grant {
	g.Closed = g.Closed || other.Closed
	g.Keys = union(g.Keys, other.Keys, Key.compare)
	g.Appointed = max(g.Appointed, other.Appointed)
	g.Dismissed = max(g.Dismissed, other.Dismissed)
	return g
}

func union[T any](a, b []T, compare func(T, T) int) []T {
	both := slices.SortedFunc(slices.Values(slices.Concat(a, b)), compare)
	return slices.CompactFunc(both, func(x, y T) bool { return compare(x, y) == 0 })
}

func tagList(tags map[string]string) (list []string) {
	for _, key := range slices.Sorted(maps.Keys(tags)) {
		list = append(list, key+"="+tags[key])
	}
	return list
}
