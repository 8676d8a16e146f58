package cli

import (
	"log/slog"
	"math"
	"runtime/debug"
	"strings"
	"sync/atomic"
	"testing"
	"testing/fstest"
	"testing/synctest"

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
		usable := limitMemory(t.Context(), c.cgroup, c.machine)
		if set := debug.SetMemoryLimit(-1); set != c.set || usable != c.usable {
			t.Errorf("%s: the limit is %d, and %d bytes are usable; want %d and %d", name, set, usable, c.set, c.usable)
		}
	}
}

func TestMemoryLimitFollowsAResize(t *testing.T) {
	defer debug.SetMemoryLimit(debug.SetMemoryLimit(-1))
	t.Setenv("GOMEMLIMIT", "")
	synctest.Test(t, func(t *testing.T) {
		var gib atomic.Uint64
		gib.Store(10)
		limitMemory(t.Context(), func() (uint64, error) { return gib.Load() << 30, nil })
		gib.Store(20)
		synctest.Sleep(memoryRefresh)
		if limit := debug.SetMemoryLimit(-1); limit != 18<<30 {
			t.Errorf("the limit is %d, want 90%% of 20 GiB", limit)
		}
	})
}

func TestMemoryHigh(t *testing.T) {
	for cgroups, want := range map[string]uint64{
		"0::/a.slice/low.service\n":        1000,
		"0::/a.slice/max.service\n":        2000,
		"1:name=systemd:/x\n0::/a.slice\n": 2000,
		"0::/\n":                           math.MaxUint64,
		"0::/../outside\n":                 math.MaxUint64,
		"10:memory:/a.slice/low.service\n": math.MaxUint64,
	} {
		root := fstest.MapFS{
			"proc/self/cgroup":                              {Data: []byte(cgroups)},
			"sys/fs/cgroup/a.slice/memory.high":             {Data: []byte("2000\n")},
			"sys/fs/cgroup/a.slice/low.service/memory.high": {Data: []byte("1000\n")},
			"sys/fs/cgroup/a.slice/max.service/memory.high": {Data: []byte("max\n")},
		}
		if got, err := fromMemoryHigh(root)(); got != want || err != nil {
			t.Errorf("%q: got %d, %v; want %d", cgroups, got, err, want)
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
