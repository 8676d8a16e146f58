package cluster

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"net/netip"

	"github.com/parley-mesh/parley/cluster/internal/seeds"
)

// addresses resolves Config.Bind and Config.Advertise, and checks that the node may use them. An advertised port of 0
// means the bound port. See seeds.AdvertiseAddr for the meaning of guess.
func (s *settings) addresses(ctx context.Context) (bind, advertise netip.AddrPort, guess string, err error) {
	if bind, err = s.resolveBind(ctx); err != nil {
		return bind, advertise, "", &ConfigError{Field: "Bind", Err: err}
	}
	if advertise, guess, err = s.resolveAdvertise(ctx, bind.Addr()); err != nil {
		return bind, advertise, "", &ConfigError{Field: "Advertise", Err: err}
	}
	return bind, advertise, guess, s.checkExposure(bind.Addr(), advertise.Addr())
}

func (c *Config) resolveBind(ctx context.Context) (netip.AddrPort, error) {
	bind, err := seeds.ParseHostPort(cmp.Or(c.Bind, "127.0.0.1"), DefaultPort)
	ips := []netip.Addr{netip.IPv4Unspecified()}
	if err == nil && bind.Host != "" {
		ips, err = bind.Resolve(ctx, c.lookup())
	}
	if err == nil && !ips[0].IsUnspecified() {
		err = addressError(bind.Host, seeds.CheckHost(ips[0]))
	}
	if err != nil {
		return netip.AddrPort{}, err
	}
	return netip.AddrPortFrom(ips[0], uint16(bind.Port)), nil
}

func (s *settings) resolveAdvertise(ctx context.Context, bind netip.Addr) (_ netip.AddrPort, guess string, _ error) {
	if s.advertise.Host == "" {
		ip, guess := seeds.AdvertiseAddr(s.wired().Network, bind)
		return netip.AddrPortFrom(ip, 0), guess, nil
	}
	ips, err := s.advertise.Resolve(ctx, s.lookup())
	if err == nil && seeds.CheckHost(ips[0]) != nil {
		err = fmt.Errorf("resolves to %v, which %w", ips[0], seeds.CheckHost(ips[0]))
	}
	if err != nil {
		return netip.AddrPort{}, "", err
	}
	return netip.AddrPortFrom(ips[0], uint16(max(s.advertise.Port, 0))), "", nil
}

func (c *Config) lookup() seeds.Lookup {
	if c.hooks.lookup != nil {
		return c.hooks.lookup
	}
	return net.DefaultResolver.LookupNetIP
}
