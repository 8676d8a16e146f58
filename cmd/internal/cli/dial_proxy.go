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
	switch from := c.Settings()["proxy"].From; {
	case !address.HasPassword():
	case from == command.FromFlag:
		c.Notice("other users can see the --proxy password in the process list; prefer PARLEY_PROXY")
	case from == command.FromFile && isWorldReadable(c.ConfigPath):
		c.Notice("other users can read the proxy's password in %s; run: chmod o-r %[1]s", c.ConfigPath)
	}
	return nil
}

func proxyToRepeat(text string) string {
	address, _ := proxy.Parse(text)
	if address.HasPassword() {
		return "http://USER:PASSWORD@" + address.String()
	}
	return address.String()
}
