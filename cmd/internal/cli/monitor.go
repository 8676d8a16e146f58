package cli

import (
	"github.com/parley-mesh/parley/cmd/internal/server"
	"github.com/urfave/cli/v2"
)

func monitorFlags() []cli.Flag {
	return []cli.Flag{
		text("monitor", "", "serve /metrics, /livez, /readyz and a live page at `ADDRESS`, without a token; a port alone, such as 7949, is on loopback (default: off)", ""),
		list("monitor-host", "", "accept this host `NAME` in the monitor's URLs, beside IP addresses, localhost and the names of node and machine; repeatable"),
	}
}

// listenMonitor binds the monitor's address for the node of that name. It returns nil without --monitor.
func (c *call) listenMonitor(node string) (*server.Monitor, error) {
	addr := c.String("monitor")
	if addr == "" || addr == "off" {
		if c.from["monitor-host"] == fromFlag {
			return nil, usage("--monitor-host is for the monitor, and there is none; --monitor 7949 switches it on")
		}
		return nil, nil
	}
	m, err := server.ListenMonitor(addr, append([]string{node}, c.StringSlice("monitor-host")...))
	if err != nil {
		return nil, usage("the monitor could not start: %v (--monitor %s)", err, addr)
	}
	return m, nil
}
