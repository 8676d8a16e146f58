package agent

import (
	"fmt"
	"path/filepath"
	"slices"

	"github.com/parley-mesh/parley/cmd/internal/replicated/replica"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/monitor/replication"
)

func SharedOutboxDir(dataDir string) string { return filepath.Join(dataDir, "shared-outbox") }

// checkOutboxAt validates Config.OutboxAt, and rejects a value that would abandon the jobs in the data directory.
func (cfg Config) checkOutboxAt() error {
	servers := replication.Servers(cfg.OutboxAt)
	if err := checkServerNames(servers); err != nil {
		return err
	}
	name, dataDir := cfg.Cluster.Name, cfg.Cluster.DataDir
	isListed, dir := slices.Contains(servers, name), SharedOutboxDir(dataDir)
	switch {
	case replication.HasLocal(cfg.OutboxAt) && len(servers) > 0:
		return fmt.Errorf("--outbox-at takes either %s or the names of nodes", replication.Local)
	case dataDir == "" && isListed:
		return fmt.Errorf("--outbox-at %s makes this agent a host of the shared outbox, which requires --data-dir", cfg.OutboxAt)
	case dataDir == "":
	case replica.HasReplica(dir) && len(servers) <= 1:
		return fmt.Errorf("%s contains a copy of a replicated outbox; start this agent with the list of its servers in --outbox-at. "+
			"If that outbox is no longer used, or this server has been replaced, delete the directory", dir)
	case replica.HasHostFile(dir) && !isListed:
		return fmt.Errorf("%s contains a shared outbox, whose jobs would not run; start this agent with --outbox-at %s or a list that includes it, "+
			`or move that directory to the new host. To stop using it, run "parley leave --drain" on the host, and then delete the directory`, dir, name)
	}
	return nil
}

// checkServerNames validates the names in --outbox-at. servers must be sorted.
func checkServerNames(servers []string) error {
	for i, name := range servers {
		if err := codec.ValidName(name); err != nil {
			return fmt.Errorf("--outbox-at takes the names of nodes, separated by commas, or %s: %v", replication.Local, err)
		}
		if i > 0 && name == servers[i-1] {
			return fmt.Errorf("--outbox-at lists %s twice", name)
		}
	}
	if n := len(servers); n > 1 && n != 3 && n != 5 {
		return fmt.Errorf("--outbox-at lists %d nodes; use one host, three servers (one may fail) or five (two may fail)", n)
	}
	return nil
}
