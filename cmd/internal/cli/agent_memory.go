package cli

import (
	"math"
	"os"
	"runtime/debug"
	"slices"

	"github.com/KimMachineGun/automemlimit/memlimit"

	"github.com/parley-mesh/parley/cmd/internal/agent"
	"github.com/parley-mesh/parley/internal/monitor/replication"
)

// fullReplicaMemory is the Go memory limit that a server needs when its replicated outbox is full. It fits in a 2 GiB
// machine or container.
const fullReplicaMemory = 1600 << 20

// limitMemory sets the Go memory limit from the available memory, unless GOMEMLIMIT is set. Without a limit, the heap
// grows to twice its live size. limitMemory returns the bytes that the Go runtime can use.
func limitMemory(sources ...memlimit.Provider) (usable int64) {
	usable = math.MaxInt64
	for _, source := range sources {
		// An error means that there is no limit, or that this system cannot report it.
		if available, err := source(); err == nil {
			usable = min(usable, int64(min(available, math.MaxInt64)/10*9)) // reserve 10% for the program's code and the kernel
		}
	}
	if os.Getenv("GOMEMLIMIT") != "" {
		return min(usable, debug.SetMemoryLimit(-1))
	}
	debug.SetMemoryLimit(usable)
	return usable
}

// configureMemory must precede the agent's start, because loading a replicated outbox may already exhaust the memory.
func configureMemory(cfg agent.Config) {
	paceGC()
	warnOfLowMemory(cfg, limitMemory(memlimit.FromCgroup, memlimit.FromSystem))
}

func warnOfLowMemory(cfg agent.Config, usable int64) {
	servers := replication.Servers(cfg.OutboxAt)
	if len(servers) > 1 && slices.Contains(servers, cfg.Cluster.Name) && usable < fullReplicaMemory {
		cfg.Cluster.Logger.Warn("this server has too little memory for a full replicated outbox, so a large backlog can crash it; "+
			"give it 2 GiB, and unset GOMEMLIMIT if that is lower",
			"node", cfg.Cluster.Name, "usable_mib", usable>>20, "needed_mib", fullReplicaMemory>>20)
	}
}
