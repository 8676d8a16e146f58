package cluster

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/mlnet"
	"github.com/parley-mesh/parley/cluster/internal/seeds"
	"github.com/parley-mesh/parley/cluster/internal/share"
	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/auth/charter"
	"github.com/parley-mesh/parley/internal/auth/fileerr"
	"github.com/parley-mesh/parley/internal/auth/pki"
	"github.com/parley-mesh/parley/internal/auth/trust"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/net/discover"
)

// Security holds the certificate and gossip keys of one node. Each node in a process needs its own. Create it
// with [OpenSecurity] or [LoadSecurity].
//
// A running node reloads the files of its Identity every ten seconds, and on [Node.ReloadIdentity], so a new
// certificate, policy or revocation list takes effect without a restart. "parley keys rotate" rotates the Keys
// of all nodes.
//
// The certificate may be up to 4 KiB. If it does not fit in the gossip metadata, it is sent separately.
type Security struct {
	Identity *identity.Identity
	Keys     *Keyring
}

// LoadSecurity reads an identity directory, such as one created by "parley ca issue". Package identity
// describes the format. Errors identify the offending file.
func LoadSecurity(dir string) (*Security, error) {
	id, err := identity.Load(dir)
	if err != nil {
		return nil, err
	}
	return securityOf(id)
}

func securityOf(id *identity.Identity) (*Security, error) {
	key := friend.Of(id).Charter.State().GossipKey()
	if key == nil && charter.IsNodeCert(id.Certificate()) {
		key = make([]byte, 32) // a random placeholder until a peer delivers the real key
		_, _ = rand.Read(key)  // never fails
	}
	if key != nil {
		keys, err := NewKeyring(key)
		return &Security{Identity: id, Keys: keys}, err
	}
	keys, err := LoadKeyring(filepath.Join(id.Dir(), pki.FileGossipKeys))
	if err != nil {
		return nil, fileerr.In(pki.FileGossipKeys, fmt.Errorf("gossip keys: %w", err))
	}
	return &Security{Identity: id, Keys: keys}, nil
}

// ReloadIdentity reloads the identity's files immediately instead of at the next periodic check. When it
// returns, members that the new files reject are no longer listed as alive. On error, the previous files
// remain in effect. It does nothing if the node has no identity.
func (n *Node) ReloadIdentity() error {
	if n.identity == nil {
		return nil
	}
	_, err := n.identity.Reload()
	n.revocations.restore()
	// Check even if Reload found no change, because a concurrent reload may not have been enforced yet.
	n.enforcer.checkCertificates()
	return err
}

const adviceIdentity = "give the node an identity (parley.Config.Identity, cluster.Config.Security or --identity)"

// Warnings lists security settings that probably do not work as intended, including those from
// [identity.Identity.Warnings]. A node without an identity has a warning if it offers services to other hosts with only
// a [Config.Key].
func (n *Node) Warnings() []identity.Warning {
	switch {
	case n.identity != nil:
		return slices.Concat(n.identity.Warnings(), n.revocations.warnings(), n.Keys().warnings())
	case n.Keys() != nil && !n.transport.Bound.Addr().IsLoopback() && len(n.roster.Self().Services) > 0:
		return []identity.Warning{keyAlone}
	}
	return nil
}

var keyAlone = identity.Warning{
	Problem: "a gossip key protects only the member list, so messages are neither authenticated nor encrypted",
	Detail:  "any host that can reach this node can send messages under any name; " + adviceIdentity,
}

// Rejections returns the members whose certificates are no longer valid, followed by the 32 most recent peers
// that failed authentication on the gossip port.
func (n *Node) Rejections() (all []Rejection) {
	for _, r := range n.roster.Sorted() {
		if err := n.verifier.whyInvalid(r); err != nil {
			all = append(all, Rejection{
				Addr:   r.Addr.String(),
				Name:   r.Name,
				Cause:  CauseCertificate,
				Reason: mlnet.ReasonOf(err),
				First:  r.Since,
				Last:   time.Now(),
			})
		}
	}
	return append(all, n.verifier.latestRejections()...)
}

var errNoIdentity = errors.New("this node has no identity, so it does not check certificates")

// PublishedRevocations returns the revocation lists that have been published in the cluster, or nil. It first
// queries a few members, because a node that has just joined may not have the lists yet. The caller must not
// modify the result.
//
// If no member responds before ctx is done, an ordinary node returns the lists that it has. An observer returns an
// error, because its own lists may be out of date.
func (n *Node) PublishedRevocations(ctx context.Context) ([]byte, error) {
	if n.identity == nil {
		return nil, fmt.Errorf("cluster: published revocations: %w", errNoIdentity)
	}
	const asked = 3
	peers := n.revocations.shared.SomeWriters(asked)
	errs := make([]error, len(peers))
	var wg sync.WaitGroup
	for i, peer := range peers {
		wg.Go(func() { _, _, errs[i] = n.revocations.shared.Ask(ctx, peer) })
	}
	wg.Wait()
	if n.settings.Observer && len(peers) > 0 && !slices.Contains(errs, nil) {
		return nil, fmt.Errorf("cluster: published revocations: ask %s: %w", peers[0].Name, errs[0])
	}
	return friend.Of(n.identity).Published(), nil
}

// PublishRevocations distributes a revocation list that the CA has signed, in the format of the file revoked.signed, to all nodes. Each
// node enforces and stores the list, and forwards it to nodes that join or return. No node can modify the list
// or roll back to an earlier one.
//
// The result has an entry for every other member, except those that have left or whose certificate is invalid.
// The value is nil if the member has the list. Otherwise, it is [ErrFailed] or the error from querying the member.
// A query times out after 5 s (15 s with WAN), or when ctx is done.
//
// Nothing is sent if no trusted CA has signed the list, if the error is [ErrClosed], if the node has no identity, or if a
// newer list is already in effect. A list that revokes this node is sent, but members then stop responding to
// the node, and the error matches [identity.ErrRevoked].
func (n *Node) PublishRevocations(ctx context.Context, signed []byte) (map[string]error, error) {
	const op = "publish revocations"
	if n.identity == nil {
		return nil, fmt.Errorf("cluster: %s: %w", op, errNoIdentity)
	}
	v := n.revocations
	err := v.shared.Write(func() ([]byte, error) {
		if err := v.Merge(signed); err != nil {
			return nil, err
		}
		if !pki.HasPublished(v.Snapshot(), signed) {
			return nil, errors.New("a newer list from that CA is already in effect; sign the list again")
		}
		return signed, nil
	})
	if errors.Is(err, share.ErrClosed) {
		return nil, n.closedError(op)
	}
	if err != nil {
		return nil, fmt.Errorf("cluster: %s: %w", op, err)
	}
	if errors.Is(n.roster.CertificateError(n.roster.Self()), identity.ErrRevoked) {
		n.sharing.Flush(ctx)
		return nil, fmt.Errorf("cluster: %s: %s sent the list, but cannot check which nodes have it because %w itself; "+
			"publish it again through another node or identity", op, n.name, identity.ErrRevoked)
	}
	return v.confirmAll(ctx, signed), nil
}

// OpenSecurity loads the identity in dir, like [LoadSecurity]. If dir has no identity yet, it first enrolls
// the node that cfg describes, using an invitation from "parley ca invite".
//
// To enroll, OpenSecurity generates a private key in dir and requests a certificate from the cluster. It tries
// the invitation's seeds and cfg.RetryJoin, through cfg.Proxy if set, until ctx is done. Later calls do not
// use the network, and the invitation may then be empty. The node renews its certificate automatically, and
// [Node.Bootstrap] needs no additional seeds.
//
// If dir is "", the subdirectory "identity" of cfg.DataDir is used. If the invitation allows a pattern of names,
// cfg.Name selects one. The invitation never appears in errors.
func OpenSecurity(ctx context.Context, dir, invitation string, cfg Config) (*Security, error) {
	if dir == "" && cfg.DataDir == "" {
		return nil, errors.New("a node needs a directory for its private key; set an identity directory or a data directory")
	}
	if _, err := cfg.parseSeeds(cfg.RetryJoin); err != nil {
		return nil, &ConfigError{Field: "RetryJoin", Err: err}
	}
	var source netip.Addr
	if invitation != "" {
		if bind, err := cfg.resolveBind(ctx); err == nil && seeds.IsLocal(nil, bind.Addr()) { // Start reports a bad address
			source = bind.Addr()
		}
	}
	out, err := newOutbound(&cfg, source)
	if err != nil {
		return nil, &ConfigError{Field: "Proxy", Err: err}
	}
	id, err := trust.Open(ctx, trust.Source{
		Dir: cmp.Or(dir, filepath.Join(cfg.DataDir, "identity")), DataDir: cfg.DataDir,
		Invitation: invitation, Name: cfg.Name, Seeds: slices.Clone(cfg.RetryJoin),
		Network: seedNetwork{&cfg, out}, Log: cmp.Or(cfg.Logger, slog.Default()),
	})
	if err != nil {
		return nil, err
	}
	return securityOf(id)
}

// seedNetwork implements trust.Network for enrollment, which happens before the node starts.
type seedNetwork struct {
	cfg *Config
	outbound
}

func (s seedNetwork) Resolve(ctx context.Context, text string) ([]netip.AddrPort, error) {
	parsed, err := s.cfg.parseSeeds([]string{text})
	if err != nil {
		return nil, err
	}
	return parsed[0].Addresses(ctx, s.lookupSeed, discover.Finder{Run: s.cfg.SeedCommand}, func(error) {})
}

func (s seedNetwork) Dial(ctx context.Context, to trust.Contact) (net.Conn, error) {
	conn, err := s.network.DialContext(ctx, to.Addr.String())
	if err != nil {
		return nil, mlnet.Cause(err)
	}
	return conn, nil
}

// AllowsMember reports whether name is a live member, and this node's policy allows that member to send the
// given kind of message on topic.
func (a nodeAPI) AllowsMember(name, kind, topic string) bool {
	r := a.roster.Current(name)
	return r.Alive() && a.permits(r, func(p *identity.Peer) bool { return a.identity.Allows(p, kind, topic) })
}
