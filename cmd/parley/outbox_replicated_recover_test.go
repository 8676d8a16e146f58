//go:build integration && unix

package main

import (
	"slices"
	"testing"

	"github.com/parley-mesh/parley/internal/monitor/replication"
)

func TestReplicatedOutboxRecoversFromASurvivor(t *testing.T) {
	const list = "a,b,c"
	c := startWithJobs(t, list)
	survivor := c.replication("a").Leader // it has every job
	lost := slices.DeleteFunc(replication.Servers(list), func(name string) bool { return name == survivor })
	c.kill(lost...)
	c.remove(lost[0])
	if r := c.do("outbox", "recover", "--data-dir", survivor, "--yes"); r.code == 0 {
		t.Fatalf("a running server was recovered: %+v", r)
	}

	// Neither a dry run nor an empty server restores the majority.
	c.interrupt(survivor)
	report := c.do("outbox", "recover", "--data-dir", survivor)
	c.wantContains(report.out+report.err, "lost", "--yes")
	c.startAgents(list, survivor, lost[0])
	c.cannotStore("web")

	c.interrupt(survivor)
	c.must("outbox", "recover", "--data-dir", survivor, "--yes")
	c.startAgents(list, survivor)
	c.store("after-the-recovery")

	c.startAgents(list, lost[1]) // with its old files
	c.awaitRedundancy(list)
	c.kill(survivor)
	c.checkJobs()
}

func TestReplicatedOutboxRecoversFromABackup(t *testing.T) {
	const list = "a,b,c"
	c := startWithJobs(t, list)
	c.copy(c.replication("a").Leader+"/shared-outbox", "backup")
	lostJob := c.storesJob("--result", "@g", "after-the-backup")
	survivor := c.replication("a").Leader // it has every job
	others := slices.DeleteFunc(replication.Servers(list), func(name string) bool { return name == survivor })
	restored, empty := others[0], others[1]
	c.kill("a", "b", "c")

	c.remove(restored + "/shared-outbox")
	c.copy("backup", restored+"/shared-outbox")
	c.must("outbox", "recover", "--data-dir", restored, "--yes")
	c.startAgents(list, survivor, restored)
	c.wantContains(c.awaitFinding("web", "outbox_server", "has stopped").Why, "has a later copy")

	// The operator accepts the loss. The later copy returns after the recovery, and is fenced.
	c.interrupt(survivor, restored)
	c.must("outbox", "recover", "--data-dir", restored, "--yes")
	c.remove(empty + "/shared-outbox")
	c.startAgents(list, restored, empty)
	c.store("after-the-recovery")
	c.startAgents(list, survivor)
	c.awaitRedundancy(list)
	c.interrupt(restored)
	c.checkJobs()
	c.fails(1, []string{"has no job"}, "outbox", "result", "--no-wait", lostJob)
}
