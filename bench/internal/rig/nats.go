package rig

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
)

// natsServer returns the path of the program, in the version that go.mod names.
var natsServer = sync.OnceValue(func() string { return goOutput("tool", "-n", "nats-server") })

// StartNATS starts a NATS server for clients at addr, and returns when it is ready. settings are lines of its configuration file.
func (r *Rig) StartNATS(addr, settings string, wrapper Wrapper) *Process {
	p := r.Start(wrapper.Wrap(r.NATSCommand(addr, settings)))
	p.AwaitOutput("Server is ready")
	return p
}

// NATSCommand returns the command that StartNATS runs.
func (r *Rig) NATSCommand(addr, settings string) *exec.Cmd {
	config := filepath.Join(r.NewDir(), "nats.conf")
	Check(os.WriteFile(config, fmt.Appendf(nil, "listen: %q\n%s\n", addr, settings), 0o600))
	return r.Command(natsServer(), "--config", config)
}

// NATSCluster returns the settings of a server that accepts routes at addr and joins seed. The first server is its own seed.
func NATSCluster(addr, seed string) string {
	return fmt.Sprintf("cluster { name: bench, listen: %q, routes: [%q] }\n", addr, "nats://"+seed)
}
