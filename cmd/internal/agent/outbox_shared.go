package agent

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/cmd/internal/sharedoutbox"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/auth/access"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/preset"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/outbox"
)

// sharedOutboxDir is the directory of the shared outbox within its host's data directory.
const sharedOutboxDir = "shared-outbox"

// hostedOutbox is the shared outbox on the agent that hosts it.
type hostedOutbox struct {
	diskOutbox
	host *sharedoutbox.Host
}

// Put stores a job of this agent's own clients. The jobs of other agents go directly to the diskOutbox.
func (h *hostedOutbox) Put(ctx context.Context, m sharedoutbox.Message, body []byte, extra wiring.PutOptions) (string, error) {
	extra.Origin = h.agent.Cluster.Name()
	if id := h.agent.Cluster.Identity(); id != nil {
		_, self, err := identity.PeerOf(id.Certificate())
		if err != nil {
			return "", putFault(ctx, m.To, err)
		}
		extra.Origin = self.String()
	}
	return h.diskOutbox.Put(ctx, m, body, extra)
}

// checkOutboxAt validates Config.OutboxAt.
func (cfg Config) checkOutboxAt() error {
	if strings.Contains(cfg.OutboxAt, ",") {
		return fmt.Errorf("--outbox-at takes the name of one node, not the list %q", cfg.OutboxAt)
	}
	if err := codec.ValidName(cfg.OutboxAt); cfg.OutboxAt != "" && err != nil {
		return fmt.Errorf("--outbox-at takes the name of a node: %v", err)
	}
	name, dataDir := cfg.Cluster.Name, cfg.Cluster.DataDir
	isHost := cfg.OutboxAt != "" && cfg.OutboxAt == name
	if isHost && dataDir == "" {
		return fmt.Errorf("--outbox-at %s makes this agent the host of the shared outbox, which requires --data-dir", name)
	}
	dir := filepath.Join(dataDir, sharedOutboxDir)
	if _, err := os.Stat(dir); err == nil && dataDir != "" && !isHost {
		return fmt.Errorf("%s contains a shared outbox, whose jobs would not run; start this agent with --outbox-at %s, "+
			`or move that directory to the new host. To stop using it, run "parley leave --drain" on the host, and then delete the directory`, dir, name)
	}
	return nil
}

// openOutboxes sets up the stores behind the agent's outbox API.
func (a *Agent) openOutboxes() (err error) {
	if a.parts.Outbox != nil {
		a.localOutbox = diskOutbox{a, a.parts.Outbox}
	}
	switch a.cfg.OutboxAt {
	case "":
	case a.Cluster.Name():
		err = a.hostOutbox()
	default:
		a.sharedOutbox, err = sharedoutbox.NewClient(a.ctx, a.cfg.OutboxAt, a.Mail)
	}
	return err
}

func (a *Agent) hostOutbox() error {
	cfg := parley.Config{Outbox: a.cfg.Outbox}
	preset.Agent(&cfg)
	cfg.Outbox.Logger = a.cfg.Cluster.Logger.With("outbox", "shared")
	friend.Of(&cfg.Outbox).SharedOutbox = true
	box, err := outbox.Open(filepath.Join(a.cfg.Cluster.DataDir, sharedOutboxDir), a.Mail, a.Cluster, cfg.Outbox)
	if err != nil {
		return &parley.StartError{Part: parley.PartOutbox, Err: err}
	}
	disk := diskOutbox{a, box}
	host, err := sharedoutbox.Serve(disk, a.Mail, access.Receiver{Identity: a.Cluster.Identity()})
	if err != nil {
		_ = box.Close()
		return err
	}
	a.hosted = &hostedOutbox{disk, host}
	a.sharedOutbox = a.hosted
	friend.Of(a.parts).SetSharedOutbox(box)
	return nil
}

// stopDelivery must precede the node's shutdown, which would otherwise wait for running jobs. h may be nil.
func (h *hostedOutbox) stopDelivery() {
	if h != nil {
		h.host.Close()
		h.box.StopDelivery()
	}
}

// close follows the node's shutdown, during which handlers can still store jobs. h may be nil.
func (h *hostedOutbox) close() error {
	if h == nil {
		return nil
	}
	h.host.Close()
	return h.box.Close()
}
