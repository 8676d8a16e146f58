package cluster

import (
	"errors"
	"fmt"
	"net"

	"github.com/parley-mesh/parley/cluster/internal/mlnet"
	"github.com/parley-mesh/parley/cluster/internal/seeds"
	"github.com/parley-mesh/parley/internal/net/proxy"
	"github.com/parley-mesh/parley/internal/net/underlay"
)

type outbound struct {
	network    underlay.Network
	lookupSeed seeds.Lookup
	proxied    bool
}

func newOutbound(c *Config) (outbound, error) {
	direct := outbound{network: c.wired().Network, lookupSeed: c.hooks.lookup}
	if direct.network == nil {
		direct.network = mlnet.System()
	}
	if direct.lookupSeed == nil {
		direct.lookupSeed = net.DefaultResolver.LookupNetIP
	}
	if c.Proxy == "" {
		return direct, nil
	}
	if c.Leaf == LeafNever {
		return outbound{}, errors.New("makes this node a leaf, but leaf mode is disabled; remove one of the two settings")
	}
	address, err := proxy.Parse(c.Proxy)
	if err != nil {
		return outbound{}, err
	}
	p := proxy.New(address, proxy.ExclusionsFromEnvironment(), direct.network, direct.lookupSeed)
	return outbound{network: p.Network(), lookupSeed: p.Lookup, proxied: true}, nil
}

func (s *settings) applyProxy() (err error) {
	s.outbound, err = newOutbound(&s.Config)
	if err != nil || !s.proxied {
		return err
	}
	if s.identity == nil {
		return fmt.Errorf("makes this node a leaf, but %w; %s", ErrLeafNeedsIdentity, adviceIdentity)
	}
	s.Proxy = "" // clear the setting, because it may contain a password
	s.Leaf = LeafAlways
	return nil
}
