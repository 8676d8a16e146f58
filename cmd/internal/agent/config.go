package agent

import (
	"cmp"
	"errors"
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
	"github.com/parley-mesh/parley/outbox"
	"github.com/parley-mesh/parley/unicast"
)

// Config describes an Agent.
type Config struct {
	Cluster   cluster.Config // membership; Logger is required, and an empty Bind means a port on loopback
	Mail      unicast.Config // ports of the mailbox
	Outbox    outbox.Config  // retries of stored messages
	OutboxAt  string         // the host or servers of the shared outbox; empty: group jobs use the local outbox
	Join      []string       // seeds, of which one must answer
	HostNamed bool           // Cluster.Name is that of the host, not the user's choice
	Invited   bool           // the identity comes from an invitation, so an empty Bind means all interfaces
	Insecure  bool           // allow other machines to reach it without an identity
	Groups    []string       // that the node is in while it runs, as "@workers"
	Version   string         // of the program

	Socket       string            // path of the control socket; empty: the default for the node's name
	SocketGroup  *socket.Group     // whose members may send and receive through it; nil: none
	HTTP         server.HTTPConfig // of the gateway; without Addr there is none
	Monitor      string            // address of the monitor; empty: there is none
	MonitorHosts []string          // host names that the monitor accepts
	ReadyFile    string            // empty: there is none
	Files        string            // directory for received files; empty: files are rejected

	EventHandlers []eventhandler.Spec

	Handlers []runner.Spec
	Ports    []tunnel.Spec
	Maps     []mapset.Spec
	Print    hub.Print               // which messages the agent prints when they have no listener
	Output   func(api.Message) error // prints one; never called concurrently

	// Grace is the time for running handlers and for leaving the cluster. Default 5 s, and 40 s
	// while the agent has Handlers.
	Grace time.Duration

	// Reread reads the configuration file again. It is nil if there is none.
	Reread   func() (Settings, error)
	LogLevel *slog.LevelVar // of Cluster.Logger; required with Reread

	// RereadTokens reads the gateway's token file again. It is nil if there is none.
	RereadTokens func() (_ server.Tokens, warnings []string, _ error)

	Notice  func(format string, args ...any) // writes a note for people; required
	Started func(api.Info)                   // optional; called when the node runs, before its handlers do
	Joined  func(api.Info)                   // optional; called when the seeds were tried, before the agent is ready
}

// Settings are the part of a Config that a reload changes.
type Settings struct {
	Handlers []runner.Spec
	Ports    []tunnel.Spec
	Maps     []mapset.Spec
	LogLevel slog.Level
	Tags     map[string]string // nil: the file does not decide them

	EventHandlers []eventhandler.Spec

	NeedRestart []string // other keys that have changed
	Warnings    []string // about values that are valid, but probably mistakes
}

// Check returns the fault that Start would return for a wrong setting. It is the first step of
// Start, binds no port and changes no file.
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
	if cfg.Cluster.Security == nil && cfg.Invited { // the identity that a leaf needs is still to be made
		cfg.Cluster.Leaf = cluster.LeafAuto
		cfg.Cluster.Proxy = ""
		cfg.Cluster.SavePower = false
	} else if cfg.Cluster.Security == nil && !cfg.Insecure {
		if err := checkClosed(cfg.Cluster); err != nil {
			return err
		}
	}
	if info, err := os.Stat(cfg.Files); cfg.Files != "" && (err != nil || !info.IsDir()) {
		return fmt.Errorf("--files: %s is not a directory; specify an existing directory", cfg.Files)
	}
	if info, err := os.Stat(cfg.Cluster.DataDir); err == nil && !info.IsDir() {
		return fmt.Errorf("--data-dir: %s is not a directory", cfg.Cluster.DataDir)
	}
	return cfg.Cluster.Check()
}

// checkReadyFile accepts a file whose directory exists, or is one that Start creates.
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

// contains reports whether path is dir or lies in it.
func contains(dir, path string) bool {
	dir, _ = filepath.Abs(dir) // an empty result is related to nothing
	path, _ = filepath.Abs(path)
	relative, err := filepath.Rel(dir, path)
	return err == nil && filepath.IsLocal(relative)
}

// Warnings returns the protections that would not work, as far as the settings and files show them.
func (cfg Config) Warnings() (all []string) {
	if cfg.Cluster.Security != nil {
		for _, w := range cfg.Cluster.Security.Identity.Warnings() {
			all = append(all, w.String())
		}
		return all
	}
	if open, ok := errors.AsType[*OpenError](checkClosed(cfg.Cluster)); ok && !cfg.Invited {
		all = append(all, fmt.Sprintf(`%v. To create a secured cluster, run "parley init %s"`, open, open.Name))
	}
	return all
}
