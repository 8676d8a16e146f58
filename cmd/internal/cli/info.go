package cli

import (
	"context"
	"errors"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/agent/admin"
	"github.com/parley-mesh/parley/cmd/internal/cli/command"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/monitor/status"
	"github.com/parley-mesh/parley/internal/text/display"
)

func infoCommand() *command.Command {
	return &command.Command{
		Name: "info", Category: "Cluster", Args: "[NODE]", MaxArgs: 1,
		Summary: "show a node's addresses, handlers, listeners and limits",
		Description: `Without NODE, describes the local agent, including the result of the last attempt to reach
each seed. --json adds all counters.

With NODE, shows that node's status report: its handlers and their errors, its last reload,
its outbox and its disk. Reports do not include command lines.`,
		Examples: `
$ parley info
$ parley info node2
$ parley info --ready
$ parley info --json | jq .stats.unicast
$ parley info --json | jq '.stats.unicast.peers[]? | {node, pushes_lost, pushes_dropped}'`,
		Options: command.New[infoOptions],
	}
}

type infoOptions struct {
	localOptions
	json, ready, handlers bool
}

func (o *infoOptions) Flags(f *command.Flags) {
	o.localOptions.Flags(f)
	f.JSON(&o.json)
	f.Bool(&o.ready, "ready", "health check: exit with code 0 if the agent and its handlers are ready, like /readyz, and 1 otherwise")
	// Health checks in existing images pass --handlers.
	f.Bool(&o.handlers, "handlers", "has no effect: --ready always checks the handlers").Hidden()
	f.CompleteArgs(o.completeNodes)
}

func (o *infoOptions) Run(ctx context.Context, c *command.Invocation) error {
	if len(c.Args) > 0 {
		return o.showNode(ctx, c, c.Arg(0))
	}
	if o.ready {
		return o.checkReady(ctx, c)
	}
	if o.handlers {
		return usage("--handlers requires --ready; without --ready, info always shows the handlers")
	}
	return o.withAgent(ctx, c, func(ctx context.Context, a *admin.Client) error {
		info, err := a.Info(ctx)
		if err != nil {
			return err
		}
		if o.json {
			return c.PrintJSON(info)
		}
		printTable(c, infoRows(info))
		return nil
	})
}

// checkReady implements --ready. All failures have exit code 1, because Docker reserves 2 in health checks.
func (o *infoOptions) checkReady(ctx context.Context, c *command.Invocation) error {
	err := o.withAgent(ctx, c, func(ctx context.Context, a *admin.Client) error {
		info, err := a.Info(ctx)
		switch {
		case err != nil:
			return err
		case info.NotReady:
			return api.NewFault(api.CodeUnreachable, "", info.Name+" is not ready: "+info.NotReadyReason, nil)
		}
		if err := checkHandlersUp(info); err != nil {
			return err
		}
		if o.json {
			return c.PrintJSON(info)
		}
		c.Notice("%s is ready", info.Name)
		return nil
	})
	if fault, ok := errors.AsType[*api.Fault](err); ok {
		fault.Exit = 1
	}
	return err
}

// A gossip key does not cover messages.
func encryptedText(info api.Info) string {
	switch {
	case info.Identity != nil:
		return "yes"
	case info.Encrypted:
		return "the member list only, not messages"
	}
	return "no"
}

func infoRows(info api.Info) [][]cell {
	rows := [][]cell{
		{{"name", faint}, {info.Name, bold}},
		{{"gossip", faint}, {info.Addr, plain}},
	}
	rows = append(rows, leafRows(info.Leaf, info.Guests)...)
	if info.Cluster != "" {
		rows = append(rows, []cell{{"cluster", faint}, {info.Cluster, plain}})
	}
	for _, s := range slices.Sorted(maps.Keys(info.Services)) {
		label, value := serviceText(s, info.Services[s])
		rows = append(rows, []cell{{label, faint}, {value, plain}})
	}
	if info.Monitor != "" {
		rows = append(rows, []cell{{"monitor", faint}, {info.Monitor, plain}})
	}
	if info.HTTP != nil {
		rows = append(rows, []cell{{"http", faint}, {httpText(*info.HTTP), plain}})
	}
	if info.DataDir != "" {
		rows = append(rows, []cell{{"data-dir", faint}, {display.Line(info.DataDir), plain}})
	}
	if info.OutboxAt != "" {
		rows = append(rows, []cell{{"group jobs", faint}, {outboxAtText(info.OutboxAt), plain}})
	}
	rows = append(rows, replicationRows(info.Replication)...)
	if info.Outbox != nil {
		rows = append(rows, []cell{{"outbox", faint}, {outboxText(*info.Outbox), plain}})
	}
	rows = append(rows, localStoreRows(info.Stats)...)
	if info.Identity != nil {
		trust := (*status.Trust)(info.Identity.Trust)
		left, colour := certificateLeft(info.Identity.From, info.Identity.Until, trust)
		rows = append(rows, []cell{{"identity", faint}, {sprintf("%s, certificate %s until %s (%s)", display.Line(info.Identity.Dir), info.Identity.Serial,
			info.Identity.Until.Format(time.DateOnly), left), colour}})
		rows = append(rows, trustRows(trust)...)
		if r := info.Identity.Refusal; r != nil {
			rows = append(rows, []cell{{"REFUSED", red}, {sprintf("%s %s (%s ago); %s", r.Node, r.Reason, age(r.Time), r.Remedy), red}})
		}
	}
	if info.Insecure {
		rows = append(rows, []cell{{"INSECURE", red}, {insecureText + "; give it an --identity", red}})
	}
	for _, h := range info.Handlers {
		rows = append(rows, []cell{{labelUnlessSubscriber("handler", h.Subscribes), faint}, handlerCell(h)})
	}
	for _, h := range info.Attached {
		rows = append(rows, []cell{{labelUnlessSubscriber("listener", h.Subscribes), faint}, handlerCell(h)})
	}
	for _, h := range info.EventHandlers {
		rows = append(rows, []cell{{"event-handler", faint}, eventHandlerCell(h)})
	}
	for _, p := range info.Ports {
		rows = append(rows, portRow(p))
	}
	for _, m := range info.Maps {
		rows = append(rows, []cell{{"map", faint}, {sprintf("%s, %s, %s", mapSpelling(m), counted(m.Keys, "key"), m.Sync), syncColours[m.Sync]}})
	}
	if info.NotJoined != "" {
		rows = append(rows, []cell{{"not joined", faint}, {info.NotJoined, yellow}})
	}
	for _, s := range info.Seeds {
		rows = append(rows, []cell{{"seed", faint}, seedCell(s)})
	}
	for _, kv := range [][2]string{
		{"members", memberSummary(info.Members)},
		{"tags", tagText(info.Tags)},
		{"encrypted", encryptedText(info)},
		{"profile", info.Profile},
		{"listeners", listenersText(info)},
		{"print", info.Print},
		{"limits", sprintf("message %d bytes, best-effort broadcast %d bytes", info.Limits.Message, info.Limits.Gossip)},
		{"instance", info.Instance},
		{"socket", info.Socket},
		{"pid", sprintf("%d", info.PID)},
		{"up", age(info.Started)},
		{"version", info.Version},
	} {
		rows = append(rows, []cell{{kv[0], faint}, {kv[1], plain}})
	}
	return rows
}

func leafRows(leaf *api.Leaf, guests int) [][]cell {
	switch {
	case leaf != nil:
		homes := cell{strings.Join(leaf.Homes, ", "), plain}
		if len(leaf.Homes) == 0 {
			homes = cell{"none, so this node is unreachable", red}
		}
		return [][]cell{{{"leaf", faint}, {leaf.Reason, plain}}, {{"homes", faint}, homes}}
	case guests > 0:
		return [][]cell{{{"leaves", faint}, {sprintf("%d at this home", guests), plain}}}
	}
	return nil
}

func seedCell(s api.Seed) cell {
	switch {
	case s.Self:
		return cell{s.Addr + " is this node", plain}
	case s.Error != "":
		return cell{sprintf("%s failed %s ago: %s", s.Addr, age(s.Tried), s.Error), red}
	case s.Tried.IsZero():
		return cell{s.Addr + " has not responded yet", plain}
	}
	return cell{sprintf("%s responded %s ago", s.Addr, age(s.Tried)), plain}
}

func listenersText(info api.Info) string {
	var text strings.Builder
	text.WriteString(strconv.Itoa(info.Listeners))
	if len(info.Topics) > 0 {
		text.WriteString(", for")
	}
	for _, topic := range info.Topics {
		text.WriteString(" " + display.Word(topic))
	}
	return text.String()
}

// The ports of remote nodes have no address.
func portRow(p api.Port) []cell {
	text := p.Name
	switch {
	case p.Listen != "":
		text += sprintf(" of %s, listening at %s", p.Node, p.Listen)
	case p.To != "":
		text += " to " + p.To
	}
	if len(p.Groups) > 0 {
		text += " in " + strings.Join(p.Groups, ", ")
	}
	text += ", " + counted(p.Connections, "connection")
	if p.Down != "" {
		return []cell{{"port", faint}, {text + "; the last attempt failed: " + p.Down, yellow}}
	}
	return []cell{{"port", faint}, {text, plain}}
}
