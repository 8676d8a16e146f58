package agent

import (
	"cmp"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/cmd/internal/agent/hub"
	"github.com/parley-mesh/parley/cmd/internal/agent/mapset"
	"github.com/parley-mesh/parley/cmd/internal/agent/server"
	"github.com/parley-mesh/parley/cmd/internal/handler/eventhandler"
	"github.com/parley-mesh/parley/cmd/internal/handler/runner"
	"github.com/parley-mesh/parley/cmd/internal/transfer/tunnel"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/control/socket"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/outbox"
	"github.com/parley-mesh/parley/unicast"
)

type Config struct {
	// Cluster configures membership. Its Logger is required. An empty Bind means a port on loopback.
	Cluster   cluster.Config
	Mail      unicast.Config // ports for direct messages
	Outbox    outbox.Config  // retries of stored messages
	OutboxAt  string         // the host or servers of the shared outbox; empty: group jobs use the local outbox
	Join      []string       // seed addresses; at least one must respond
	HostNamed bool           // Cluster.Name defaulted to the host name
	Invited   bool           // the identity comes from an invitation, so an empty Bind means all interfaces
	Groups    []string       // groups to be a member of, such as "@workers"
	Version   string

	Socket       string            // path of the control socket; empty: the default for the node's name
	SocketGroup  *socket.Group     // OS group whose members may send and receive through the socket, or nil
	HTTP         server.HTTPConfig // HTTP gateway; disabled if Addr is empty
	Monitor      string            // address of the monitor; disabled if empty
	MonitorHosts []string          // host names that the monitor accepts
	ReadyFile    string            // file to create once the agent is ready; optional
	Files        string            // directory for received files; empty: files are rejected

	EventHandlers []eventhandler.Spec

	Handlers []runner.Spec
	Ports    []tunnel.Spec
	Maps     []mapset.Spec
	Print    hub.Print               // which messages the agent prints when they have no listener
	Output   func(api.Message) error // prints a message; never called concurrently

	// Grace is the shutdown timeout, which covers running handlers and leaving the cluster. The default is 5 s, or 40
	// s while the agent has Handlers.
	Grace time.Duration

	// Reread reloads the configuration file. It is nil if the agent has no such file.
	Reread   func() (Settings, error)
	LogLevel *slog.LevelVar // level of Cluster.Logger; required with Reread

	// RereadTokens reloads the gateway's token file. It is nil if the agent has no such file.
	RereadTokens func() (_ server.Tokens, warnings []string, _ error)

	Notice  func(format string, args ...any) // prints a note for the user; required
	Started func(api.Info)                   // optional; called after the node starts and before its handlers start
	Joined  func(api.Info)                   // optional; called after the initial join attempt, before the agent is ready
}

// Settings are the part of a Config that a reload changes.
type Settings struct {
	Handlers []runner.Spec
	Ports    []tunnel.Spec
	Maps     []mapset.Spec
	LogLevel slog.Level
	Tags     map[string]string // only the differences from the previous Settings or the Config are applied

	EventHandlers []eventhandler.Spec

	NeedRestart []string // changed keys that a reload cannot apply
}

// Check returns the fault that Start would return for an invalid setting. It binds no port and changes no file. Start
// calls it first.
func (cfg Config) Check() error {
	if err := cmp.Or(socket.CheckPath(cfg.socketPath()), cfg.checkNode(), cfg.checkOutboxAt()); err != nil {
		return StartFault(cfg.Cluster, err)
	}
	if cfg.HTTP.Addr != "" {
		if err := cfg.HTTP.Check(); err != nil {
			return gatewayFault(cfg.HTTP.Addr, err)
		}
	}
	if cfg.Monitor != "" {
		if err := server.CheckMonitor(cfg.Monitor, cfg.MonitorHosts); err != nil {
			return monitorFault(cfg.Monitor, err)
		}
	}
	return cfg.checkReadyFile()
}

func (cfg Config) socketPath() string {
	return cmp.Or(cfg.Socket, socket.DefaultPath(cfg.Cluster.Name))
}

func (cfg Config) checkNode() error {
	if cfg.Cluster.Security == nil && cfg.Invited { // these settings require an identity, which enrollment has yet to create
		cfg.Cluster.Insecure, cfg.Cluster.Cluster = true, cmp.Or(cfg.Cluster.Cluster, wiring.NoClusterName)
		cfg.Cluster.Leaf = cluster.LeafAuto
		cfg.Cluster.Proxy = ""
		cfg.Cluster.SavePower = false
	}
	if info, err := os.Stat(cfg.Files); cfg.Files != "" && (err != nil || !info.IsDir()) {
		return fmt.Errorf("--files: %s is not a directory; specify an existing directory", cfg.Files)
	}
	if info, err := os.Stat(cfg.Cluster.DataDir); err == nil && !info.IsDir() {
		return fmt.Errorf("--data-dir: %s is not a directory", cfg.Cluster.DataDir)
	}
	return cfg.Cluster.Check()
}

func (cfg Config) checkReadyFile() error {
	if cfg.ReadyFile == "" {
		return nil
	}
	dir := filepath.Dir(cfg.ReadyFile)
	info, err := os.Stat(dir)
	switch {
	case err == nil && info.IsDir():
		return nil
	case err == nil:
		err = fmt.Errorf("%s is not a directory", dir)
	case contains(dir, filepath.Dir(cfg.socketPath())), cfg.Cluster.DataDir != "" && contains(dir, cfg.Cluster.DataDir):
		return nil
	}
	return readyFileFault(cfg.ReadyFile, err)
}

func contains(dir, path string) bool {
	dir, _ = filepath.Abs(dir) // on error, dir is empty and Rel fails
	path, _ = filepath.Abs(path)
	relative, err := filepath.Rel(dir, path)
	return err == nil && filepath.IsLocal(relative)
}

// Warnings lists the security problems that are evident from the settings and the identity's files.
func (cfg Config) Warnings() (all []string) {
	if cfg.Cluster.Security != nil {
		for _, w := range cfg.Cluster.Security.Identity.Warnings() {
			all = append(all, w.String())
		}
		return all
	}
	if cfg.Cluster.Insecure && !cfg.Invited {
		all = append(all, insecureWarning(cfg.Cluster.Name))
	}
	return all
}
