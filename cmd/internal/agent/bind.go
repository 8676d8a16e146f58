package agent

import (
	"cmp"
	"log/slog"
	"net"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/storage/fsutil"
)

// portFile, in the data directory, stores the port that a node chose because the default port was in use. The node
// reuses the stored port, because its peers remember that address.
const portFile = "port"

func (cfg Config) defaultBind(port int) string {
	host := "127.0.0.1"
	if cfg.Invited {
		host = "0.0.0.0"
	}
	return net.JoinHostPort(host, strconv.Itoa(port))
}

func (cfg Config) defaultPort() int {
	if !cfg.persistsPort() {
		return cluster.DefaultPort
	}
	path := filepath.Join(cfg.Cluster.DataDir, portFile)
	text, _ := fsutil.ReadRegular(path, 64) // an unreadable file counts as missing
	port, err := strconv.ParseUint(strings.TrimSpace(string(text)), 10, 16)
	if err != nil {
		return cluster.DefaultPort
	}
	cfg.Notice("this node reuses port %d; use --bind to choose another", port)
	return int(port)
}

// persistsPort reports whether the node reuses its port across restarts. A node without seeds does not, because other
// nodes expect it at the default port.
func (cfg Config) persistsPort() bool {
	return cfg.Cluster.DataDir != "" && (cfg.Invited || len(cfg.Join)+len(cfg.Cluster.RetryJoin) > 0)
}

// isOnlySeed reports whether every --join seed is the given port on this machine. A node that bound that port would be
// its own seed, and would keep the real seed from starting.
func (cfg Config) isOnlySeed(port int) bool {
	isElsewhere := func(seed string) bool {
		host, seedPort := splitAddr(seed, strconv.Itoa(cluster.DefaultPort))
		return host != "localhost" && host != "127.0.0.1" || seedPort != strconv.Itoa(port)
	}
	return len(cfg.Join) > 0 && !slices.ContainsFunc(cfg.Join, isElsewhere)
}

// savePort stores the node's port, so that nodes on one machine find each other in whatever order they restart.
func (a *Agent) savePort() {
	if !a.cfg.persistsPort() || a.cfg.Cluster.Advertise != "" {
		return
	}
	_, port, _ := net.SplitHostPort(a.Cluster.Addr())
	if err := fsutil.WriteFile(filepath.Join(a.cfg.Cluster.DataDir, portFile), 0o600, []byte(port+"\n")); err != nil {
		a.log.Warn("the next start will use another port", "err", err)
	}
}

// ExpectedAddr predicts the address that an agent started with cfg will advertise.
func (cfg Config) ExpectedAddr() (string, error) {
	host, port := splitAddr(cmp.Or(cfg.Cluster.Bind, cfg.defaultBind(cluster.DefaultPort)), strconv.Itoa(cluster.DefaultPort))
	if cfg.Cluster.Advertise != "" {
		return net.JoinHostPort(splitAddr(cfg.Cluster.Advertise, port)), nil
	}
	if host != "" && !net.ParseIP(host).IsUnspecified() {
		return net.JoinHostPort(host, port), nil
	}
	// Start a temporary hidden node, which picks the same network interface as the agent will.
	probe, err := cluster.Start(cluster.Config{
		Name: cfg.Cluster.Name, Bind: net.JoinHostPort(host, "0"), Hidden: true, Observer: true, Insecure: true, Logger: slog.New(slog.DiscardHandler),
	})
	if err != nil {
		return "", StartFault(cfg.Cluster, err)
	}
	host, _ = splitAddr(probe.Addr(), "")
	return net.JoinHostPort(host, port), probe.Close()
}

func splitAddr(addr, defaultPort string) (host, port string) {
	host, port, err := net.SplitHostPort(addr)
	if err != nil {
		return strings.Trim(addr, "[]"), defaultPort
	}
	return host, port
}
