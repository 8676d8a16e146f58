//go:build integration

package released

import (
	"crypto/rand"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/test/tools/harness"
)

// In a cluster with released and current leaves, every node confirms each charter update. This holds for released,
// current and mixed homes, and whichever node publishes the update.
func TestCharterReachesReleasedLeavesAndHomes(t *testing.T) {
	needHistory(t)
	t.Parallel()
	released, current := latest.build(t), harness.Build(t)
	homes := map[string][2]string{"mixed homes": {current, released}}
	if testwait.Long() {
		homes["released homes"], homes["current homes"] = [2]string{released, released}, [2]string{current, current}
	}
	for name, programs := range homes {
		t.Run(name, func(t *testing.T) {
			m := newMachine(t, "parley")
			start := func(program, name string, args ...string) *agent {
				ready := filepath.Join(m.Dir, rand.Text())
				p := m.Start(program, append(args, "--data-dir", name, "--bind", "127.0.0.1:0", "--ready-file", ready)...)
				return &agent{p, m, program, name, p.AwaitReady(ready)}
			}
			first := start(programs[0], "s1", "init", "--ca", "ca", "s1")
			invite := func(name string) string {
				return strings.TrimSpace(first.command("ca", "invite", "--ca", "ca", name).End(0))
			}
			all := []*agent{first, start(programs[1], "s2", "agent", "--join", invite("s2"))}
			check(t, os.WriteFile(filepath.Join(m.Dir, "invitation"), []byte(invite("dev-*")), 0o600))
			for name, program := range map[string]string{"dev-old": released, "dev-new": current} {
				all = append(all, start(program, name, "agent", "--name", name, "--leaf=on", "--join", "file:invitation"))
			}
			for _, a := range all {
				for _, other := range all {
					a.awaitMembers(`"` + other.name + `"`)
				}
			}

			for _, a := range all {
				revoke := a.command("ca", "revoke", "--ca", "ca", "node:lost-by-"+a.name)
				revoke.End(0)
				contains(t, revoke.Err(), "at 4 of 4 nodes")
			}
		})
	}
}
