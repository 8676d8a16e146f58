package cli

import (
	"github.com/parley-mesh/parley/cmd/internal/cli/command"
	"github.com/parley-mesh/parley/internal/net/proxy"
)

func checkProxy(c *command.Invocation, o command.GossipOptions) error {
	if o.Proxy == "" {
		return nil
	}
	if o.Identity == "" {
		return usage(`--proxy makes this node a leaf, which requires an --identity; create one with "parley ca invite NAME" or "parley ca issue NAME"`)
	}
	address, _ := proxy.Parse(o.Proxy) // already validated by the flag
	if address.HasPassword() && c.Settings()["proxy"].From == command.FromFile && isWorldReadable(c.ConfigPath) {
		c.Notice("other users can read the proxy's password in %s; run: chmod o-r %[1]s", c.ConfigPath)
	}
	return nil
}
