package command

import (
	"fmt"

	"github.com/parley-mesh/parley/internal/net/proxy"
)

// DialOptions control how a node makes outbound connections. They depend on the host's network, so contexts do not
// store them.
type DialOptions struct {
	Proxy      string // may contain a password
	leafDirect string
}

const (
	proxyUsage      = "run as a leaf, and connect through the HTTP proxy at `HOST:PORT`; to authenticate, set PARLEY_PROXY to USER:PASSWORD@HOST:PORT instead"
	leafDirectUsage = "connect leaves to each other directly, which reveals their public addresses: `on|off`; with off on a leaf or its home, the home relays the traffic"
)

// DialFlags declares the global --proxy and --leaf-direct. Errors never quote the value of --proxy.
func (o *DialOptions) DialFlags(f *Flags, heading string) {
	through := f.String(&o.Proxy, "proxy", proxyUsage).Global().Heading(heading)
	through.d.normalize = func(value string) ([]string, error) {
		if _, err := proxy.Parse(value); err != nil && value != "" {
			return nil, fmt.Errorf("--proxy %w", err)
		}
		return []string{value}, nil
	}
	direct := f.String(&o.leafDirect, "leaf-direct", leafDirectUsage).Default("on").Choices("on", "off").Global().Heading(heading)
	direct.d.normalize = func(value string) ([]string, error) {
		if _, ok := ParseSwitch(value); !ok {
			return nil, direct.d.invalid(value, "use on or off")
		}
		return normalizeOnOff(value)
	}
}

func (o DialOptions) NoLeafDirect() bool { return o.leafDirect == "off" }
