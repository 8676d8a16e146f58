package cli

import (
	"log/slog"
	"math"
	"runtime/debug"
	"strings"
	"testing"

	"github.com/KimMachineGun/automemlimit/memlimit"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/cmd/internal/agent"
)

func TestMemoryLimit(t *testing.T) {
	const gib = 1 << 30
	defer debug.SetMemoryLimit(debug.SetMemoryLimit(-1))
	unsupported := func() (uint64, error) { return 0, memlimit.ErrCgroupsNotSupported }
	for name, c := range map[string]struct {
		variable            string
		cgroup, machine     memlimit.Provider
		before, set, usable int64
	}{
		"container":        {"", memlimit.Limit(10 * gib), memlimit.Limit(20 * gib), math.MaxInt64, 9 * gib, 9 * gib},
		"no cgroup":        {"", unsupported, memlimit.Limit(20 * gib), math.MaxInt64, 18 * gib, 18 * gib},
		"unknown":          {"", unsupported, unsupported, math.MaxInt64, math.MaxInt64, math.MaxInt64},
		"lower GOMEMLIMIT": {"4GiB", memlimit.Limit(10 * gib), unsupported, 4 * gib, 4 * gib, 4 * gib},
		"GOMEMLIMIT=off":   {"off", memlimit.Limit(10 * gib), unsupported, math.MaxInt64, math.MaxInt64, 9 * gib},
	} {
		t.Setenv("GOMEMLIMIT", c.variable)
		debug.SetMemoryLimit(c.before)
		usable := limitMemory(c.cgroup, c.machine)
		if set := debug.SetMemoryLimit(-1); set != c.set || usable != c.usable {
			t.Errorf("%s: the limit is %d, and %d bytes are usable; want %d and %d", name, set, usable, c.set, c.usable)
		}
	}
}

func TestOnlyReplicatingServersWarnOfLowMemory(t *testing.T) {
	for _, c := range []struct {
		outboxAt string
		usable   int64
		warns    bool
	}{
		{"s1,s2,s3", 900 << 20, true},
		{"s1,s2,s3", 1700 << 20, false},
		{"s2,s3,s4", 900 << 20, false},
		{"s1", 900 << 20, false},
	} {
		var log strings.Builder
		node := cluster.Config{Name: "s1", Logger: slog.New(slog.NewTextHandler(&log, nil))}
		warnOfLowMemory(agent.Config{OutboxAt: c.outboxAt, Cluster: node}, c.usable)
		if warned := strings.Contains(log.String(), "too little memory"); warned != c.warns {
			t.Errorf("%+v: got the log %q", c, &log)
		}
	}
}
