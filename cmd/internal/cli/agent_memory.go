package cli

import (
	"context"
	"io/fs"
	"math"
	"os"
	"path"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/KimMachineGun/automemlimit/memlimit"

	"github.com/parley-mesh/parley/cmd/internal/agent"
	"github.com/parley-mesh/parley/internal/monitor/replication"
)

// fullReplicaMemory is the Go memory limit that a server needs when its replicated outbox is full. It fits in a 2 GiB
// machine or container.
const fullReplicaMemory = 1600 << 20

const (
	memoryShare   = 0.9 // the rest is for the program's code and the kernel
	memoryRefresh = 30 * time.Second
)

// limitMemory sets the Go memory limit from the available memory, unless GOMEMLIMIT is set, and follows changes until
// ctx is done. Without a limit, the heap grows to twice its live size. limitMemory returns the bytes that the Go runtime
// can use.
func limitMemory(ctx context.Context, sources ...memlimit.Provider) (usable int64) {
	available := func() (uint64, error) {
		least := uint64(math.MaxUint64)
		for _, source := range sources {
			// An error means that there is no limit, or that this system cannot report it.
			if limit, err := source(); err == nil {
				least = min(least, limit)
			}
		}
		if least == math.MaxUint64 {
			return 0, memlimit.ErrNoLimit
		}
		return least, nil
	}
	// On an error, Set returns the limit that remains in effect.
	usable, _ = memlimit.Set(memlimit.WithProvider(available), memlimit.WithRatio(memoryShare), memlimit.WithRefreshInterval(ctx, memoryRefresh))
	if share, err := memlimit.ApplyRatio(available, memoryShare)(); err == nil { // GOMEMLIMIT may exceed the memory
		usable = int64(min(uint64(usable), share))
	}
	return usable
}

// fromMemoryHigh reports the lowest memory.high of the process's cgroup and its ancestors, which systemd's MemoryHigh=
// sets. The kernel throttles a process above that limit, but memlimit.FromCgroup reads only memory.max.
func fromMemoryHigh(root fs.FS) memlimit.Provider {
	return func() (uint64, error) {
		cgroups, _ := fs.ReadFile(root, "proc/self/cgroup") // without the file, there is no limit
		_, unified, _ := strings.Cut("\n"+string(cgroups), "\n0::")
		own, _, _ := strings.Cut(unified, "\n")
		least := uint64(math.MaxUint64)
		for dir := path.Join(cgroupMount, own); strings.HasPrefix(dir, cgroupMount); dir = path.Dir(dir) {
			text, _ := fs.ReadFile(root, path.Join(dir, "memory.high"))
			if limit, err := strconv.ParseUint(strings.TrimSpace(string(text)), 10, 64); err == nil { // "max" means no limit
				least = min(least, limit)
			}
		}
		return least, nil
	}
}

const cgroupMount = "sys/fs/cgroup"

// configureMemory must precede the agent's start, because loading a replicated outbox may already exhaust the memory.
func configureMemory(ctx context.Context, cfg agent.Config) {
	paceGC()
	warnOfLowMemory(cfg, limitMemory(ctx, memlimit.FromCgroup, fromMemoryHigh(os.DirFS("/")), memlimit.FromSystem))
}

func warnOfLowMemory(cfg agent.Config, usable int64) {
	servers := replication.Servers(cfg.OutboxAt)
	if len(servers) > 1 && slices.Contains(servers, cfg.Cluster.Name) && usable < fullReplicaMemory {
		cfg.Cluster.Logger.Warn("this server has too little memory for a full replicated outbox, so a large backlog can crash it; "+
			"give it 2 GiB, and unset GOMEMLIMIT if that is lower",
			"node", cfg.Cluster.Name, "usable_mib", usable>>20, "needed_mib", fullReplicaMemory>>20)
	}
}
