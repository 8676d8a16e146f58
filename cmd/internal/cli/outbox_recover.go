package cli

import (
	"context"
	"errors"
	"strings"
	"syscall"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/agent"
	"github.com/parley-mesh/parley/cmd/internal/cli/command"
	"github.com/parley-mesh/parley/cmd/internal/replicated/raftstore"
	"github.com/parley-mesh/parley/cmd/internal/replicated/replica"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/storage/filelock"
	"github.com/parley-mesh/parley/internal/text/display"
)

func outboxRecoverCommand() *command.Command {
	return &command.Command{
		Name: "recover", Dangerous: true, Summary: "rebuild a replicated outbox from one server or a backup",
		Description: `Use this only if a majority of the servers in --outbox-at has lost its data. A single lost
server needs no command: start it with an empty disk.

Stop the agent of a surviving server, or restore a backup of its data directory, and run
this command there. Without --yes, it only reports what may be lost. If you have several
copies, choose the one with the latest position: compare generation, term and index in turn.

The recovery takes effect when that agent starts, unless it can reach a server with a later
copy. The outbox resumes once a second server has joined. The other servers are fenced: they
set their old files aside.`,
		Examples: `
$ parley outbox recover --data-dir store1.data
$ parley outbox recover --data-dir store1.data --yes`,
		Options: command.New[outboxRecoverOptions],
	}
}

type outboxRecoverOptions struct {
	dataDir string
	yes     bool
	json    bool
}

func (o *outboxRecoverOptions) Flags(f *command.Flags) {
	f.String(&o.dataDir, "data-dir", "`PATH` of the stopped server's data directory")
	f.Bool(&o.yes, "yes", "recover from this copy, and accept the loss of later changes").Dangerous().CommandLineOnly()
	f.JSON(&o.json)
}

func (o *outboxRecoverOptions) Run(_ context.Context, c *command.Invocation) error {
	found, err := o.recover()
	if err != nil {
		return err
	}
	if o.json {
		return c.PrintJSON(struct {
			*replica.Copy
			Recovered bool `json:"recovered"`
		}{found, o.yes})
	}
	lines := []string{
		"servers      " + display.Line(strings.Join(found.Servers, ", ")),
		sprintf("position     generation %s, term %d, index %d", found.Generation.UTC().Format(time.RFC3339), found.Term, found.Index),
		"last write   " + found.LastWrite.Format(time.RFC3339),
	}
	if found.Damage != "" {
		lines = append(lines, "damage       "+found.Damage)
	}
	lines = append(lines, "",
		"Jobs, results, keys and cancellations that the other servers stored after this position are lost.",
		"Jobs that started after it may run again, even with --once.", "")
	if o.yes {
		lines = append(lines, "Recovered. Start this agent first, and then the other servers.",
			`The agent refuses the recovery if it reaches a server with a later copy, so check the result with "parley doctor".`)
	} else {
		lines = append(lines, "Nothing was changed. To recover from this copy, add --yes.")
	}
	return c.Print(strings.Join(lines, "\n") + "\n")
}

func (o *outboxRecoverOptions) recover() (*replica.Copy, error) {
	dir := agent.SharedOutboxDir(o.dataDir)
	switch {
	case o.dataDir == "":
		return nil, usage(`--data-dir is required; "parley info" shows the data directory of a running agent`)
	case replica.HasHostFile(dir):
		return nil, usage("%s has the outbox of a single host, which needs no recovery; start its agent", display.Line(dir))
	case !replica.HasReplica(dir):
		return nil, usage("cannot find a copy of a replicated outbox in %s; check --data-dir, and that you may read it", display.Line(dir))
	}
	found, err := replica.Recover(dir, o.yes)
	if errors.Is(err, filelock.ErrLocked) {
		return nil, usage("an agent is using %s; stop it first", display.Line(o.dataDir))
	}
	if errors.Is(err, syscall.EROFS) {
		return nil, usage("%s is read-only; copy it into the data directory of a server first", display.Line(dir))
	}
	if errors.Is(err, raftstore.ErrNewerFormat) {
		return nil, api.NewFault(api.CodeStorage, "", sprintf("cannot recover from %s: %v; upgrade this program", display.Line(dir), err), err)
	}
	if err != nil {
		return nil, api.NewFault(api.CodeStorage, "", sprintf("cannot recover from %s: %v; use another server or backup", display.Line(dir), err), err)
	}
	return found, nil
}
