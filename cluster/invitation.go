package cluster

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"net"
	"net/netip"
	"path/filepath"
	"slices"

	"github.com/parley-mesh/parley/cluster/internal/mlnet"
	"github.com/parley-mesh/parley/internal/auth/trust"
	"github.com/parley-mesh/parley/internal/net/discover"
)

// OpenSecurity loads the identity in dir, like [LoadSecurity]. If dir has no identity yet, it first enrolls
// the node that cfg describes, using an invitation from "parley ca invite".
//
// To enroll, OpenSecurity generates a private key in dir and requests a certificate from the cluster. It tries
// the invitation's seeds and cfg.RetryJoin, through cfg.Proxy if set, until ctx is done. Later calls do not
// use the network, and the invitation may then be empty. The node renews its certificate automatically, and
// [Node.Bootstrap] needs no additional seeds.
//
// If dir is empty, the subdirectory "identity" of cfg.DataDir is used. If the invitation allows a pattern of
// names, cfg.Name selects one. The invitation never appears in errors.
func OpenSecurity(ctx context.Context, dir, invitation string, cfg Config) (*Security, error) {
	if dir == "" && cfg.DataDir == "" {
		return nil, errors.New("a node needs a directory for its private key; set an identity directory or a data directory")
	}
	if _, err := cfg.parseSeeds(cfg.RetryJoin); err != nil {
		return nil, &ConfigError{Field: "RetryJoin", Err: err}
	}
	out, err := newOutbound(&cfg)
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

// seedNetwork is the trust.Network of a node that has not started.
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
