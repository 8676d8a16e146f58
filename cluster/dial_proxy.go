package cluster

import (
	"errors"
	"fmt"
	"net/netip"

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

// newOutbound returns the network of a node that is bound to source. It may reach any user's programs, so a private node
// does not use it for its peers.
func newOutbound(c *Config, source netip.Addr) (outbound, error) {
	direct := outbound{network: c.wired().Network, lookupSeed: c.lookup()}
	if direct.network == nil {
		direct.network = mlnet.System(underlay.Binding{Addr: source})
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
	s.outbound, err = newOutbound(&s.Config, netip.Addr{})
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
