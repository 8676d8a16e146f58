package agent

import (
	"errors"
	"fmt"

	"github.com/parley-mesh/parley/cmd/internal/agent/server"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/control/socket"
)

type ports struct {
	control *socket.Socket
	gateway *server.HTTPListener // may be nil
	monitor *server.Monitor      // may be nil
}

// openPorts binds the ports of cfg. It binds the control socket first, because that locks out a second agent.
func openPorts(cfg Config) (p ports, err error) {
	p.control, err = socket.ListenFor(cfg.socketPath(), cfg.SocketGroup)
	if err != nil {
		return p, StartFault(cfg.Cluster, err)
	}
	if cfg.HTTP.Addr != "" {
		cfg.HTTP.Socket = p.control
		p.gateway, err = server.ListenHTTP(cfg.HTTP)
		if err != nil {
			p.close()
			return p, gatewayFault(cfg.HTTP.Addr, err)
		}
	}
	if cfg.Monitor != "" {
		p.monitor, err = server.ListenMonitor(cfg.Monitor, append([]string{cfg.Cluster.Name}, cfg.MonitorHosts...))
		if err != nil {
			p.close()
			return p, monitorFault(cfg.Monitor, err)
		}
	}
	return p, nil
}

// close releases the ports. Use it only before they are served.
func (p ports) close() {
	p.monitor.Close()
	if p.gateway != nil {
		_ = p.gateway.Close()
	}
	_ = p.control.Close()
}

func settingFault(cause error, format string, args ...any) *api.Fault {
	return api.NewFault(api.CodeUsage, "", fmt.Sprintf(format, args...), cause)
}

func gatewayFault(addr string, err error) *api.Fault {
	if errors.Is(err, server.ErrTokenNeeded) {
		return settingFault(err, `--http: %v; create one with "parley keygen --out FILE", and pass it with --http-token-file FILE`, err)
	}
	return settingFault(err, "the HTTP gateway could not start: %v (--http %s)", err, addr)
}

func monitorFault(addr string, err error) *api.Fault {
	return settingFault(err, "the monitor could not start: %v (--monitor %s)", err, addr)
}

func readyFileFault(path string, err error) *api.Fault {
	return settingFault(err, "cannot write the ready file %s: %v", path, err)
}
