package cli

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/agent/admin"
	"github.com/parley-mesh/parley/cmd/internal/cli/command"
	"github.com/parley-mesh/parley/cmd/internal/doctor"
	"github.com/parley-mesh/parley/cmd/internal/handler/runner"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/monitor/failing"
	"github.com/parley-mesh/parley/internal/monitor/replication"
	"github.com/parley-mesh/parley/internal/monitor/status"
	"github.com/parley-mesh/parley/internal/protocol/valid"
)

type nodeInfo struct {
	Name string            `json:"name"`
	Addr string            `json:"addr"`
	Tags map[string]string `json:"tags,omitempty"`
	status.Answer
	Replication *replication.Status `json:"replication,omitempty"`
}

func (o *infoOptions) showNode(ctx context.Context, c *command.Invocation, target string) error {
	if o.ready {
		return usage("--ready checks the local agent and does not accept a NODE; select a local agent with --agent")
	}
	if err := valid.Target(target); err != nil {
		return usage("%v", err)
	}
	return o.withAgent(ctx, c, func(ctx context.Context, a *admin.Client) error {
		node, err := oneNode(ctx, c, a, target)
		if err != nil {
			return err
		}
		info, err := askNode(ctx, a, node)
		if err != nil {
			return err
		}
		if o.json {
			return c.PrintJSON(info)
		}
		printTable(c, nodeRows(info))
		return nil
	})
}

// askNode fetches a node's status report. The name must be valid.
func askNode(ctx context.Context, a *admin.Client, node string) (nodeInfo, error) {
	view, err := a.Examine(ctx, doctor.Query{Node: node, Report: true})
	if err != nil {
		return nodeInfo{}, err
	}
	info := nodeInfo{Name: node, Answer: view.Reports[node], Replication: view.Replication}
	if i := slices.IndexFunc(view.Members, func(m doctor.Member) bool { return m.Name == node }); i >= 0 {
		info.Addr, info.Tags = view.Members[i].Addr, view.Members[i].Tags
	}
	return info, nil
}

// nodeRows does not escape the text of the node's report, because printTable does.
func nodeRows(n nodeInfo) (rows [][]cell) {
	add := func(label, colour, format string, args ...any) {
		rows = append(rows, []cell{{label, faint}, {sprintf(format, args...), colour}})
	}
	ago := func(t time.Time) string { return age(t.Add(-n.Ahead)) }
	add("name", bold, "%s", n.Name)
	add("gossip", plain, "%s", n.Addr)
	if r := n.Reach; r != nil && r.Leaf {
		rows = append(rows, leafRows(&api.Leaf{Homes: r.Homes, Reason: r.Reason}, 0)...)
	} else if r != nil {
		rows = append(rows, leafRows(nil, r.Guests)...)
	}
	for _, h := range n.Handlers {
		if h.EventHandler > 0 {
			add("event-handler", red, `#%d: no success for %s; run "parley info" on that node to see why`, h.EventHandler, ago(h.FailingSince))
			continue
		}
		rows = append(rows, []cell{{labelUnlessSubscriber("handler", h.Subscribes), faint}, reportedHandlerCell(h)})
	}
	if n.MoreHandlers > 0 {
		add("handler", plain, "and %d more", n.MoreHandlers)
	}
	for _, p := range n.Exposed {
		rows = append(rows, portRow(api.Port{Name: p.Name, Connections: p.Connections, Down: p.Down}))
	}
	if n.Reload.Refused {
		add("reload", red, "rejected %s ago: %s", ago(n.Reload.Time), cmp.Or(n.Reload.Error, `run "parley reload" on that node to see why`))
	} else if !n.Reload.Time.IsZero() {
		add("reload", plain, "%s ago", ago(n.Reload.Time))
	}
	rows = append(rows, replicationRows(n.Replication)...)
	for _, w := range n.Waiting {
		add("outbox", colourIf(w.Stuck, yellow), "%s for %s: %s", counted(int(w.Messages), "message"), w.Node, w.Why)
	}
	if n.DeadLetters > 0 {
		add("outbox", yellow, "%s", counted(int(n.DeadLetters), "dead letter"))
	}
	if n.Disk.Size > 0 {
		add("disk", colourIf(n.Disk.NearlyFull(), red), "%d of %d MiB free", n.Disk.Free>>20, n.Disk.Size>>20)
	}
	for _, s := range n.Stores {
		rows = append(rows, storeRows(s)...)
	}
	for _, m := range n.Membership.Missing {
		add("missing", red, "%s at %s, for %s", m.Name, m.Addr, ago(m.Since))
	}
	for _, u := range n.Unheard {
		add("no listener", yellow, "for %s: %s, the last from %s", u.Topic, counted(int(u.Messages), "attempt"), u.From)
	}
	for _, f := range n.Forbidden {
		add("policy", yellow, "rejected %s from %s on %s: %s", f.Kind, f.From, cmp.Or(f.Topic, "a topic"), counted(int(f.Messages), "attempt"))
	}
	for _, s := range n.Seeds {
		add("seed", red, "%s failed: %s", s.Addr, s.Error)
	}
	if !n.Expires.IsZero() {
		left, colour := certificateLeft(n.ValidFrom, n.Expires, n.Trust)
		add("identity", colour, "certificate until %s (%s)", n.Expires.Format(time.DateOnly), left)
	}
	rows = append(rows, trustRows(n.Trust)...)
	add("tags", plain, "%s", tagText(n.Tags))
	add("messages", plain, "%.1f sent, %.1f received and %.1f failed per second", n.Rates.Sent, n.Rates.Received, n.Rates.Failed)
	add("version", plain, "%s", n.Version)
	return rows
}

func colourIf(marked bool, colour string) string {
	if marked {
		return colour
	}
	return plain
}

func reportedHandlerCell(h status.Handler) cell {
	text := "for " + cmp.Or(strings.Join(h.Topics, " "), "topics that this node may not use")
	text += runner.Scope{Groups: h.Groups, Subscribes: h.Subscribes}.InGroups()
	if h.Slots > 0 {
		text += sprintf(", %d of %s ready, %d running, %d handled, %d failed", h.Ready, counted(h.Slots, "slot"), h.Running, h.Handled, h.Failed)
	}
	if h.Starting > 0 {
		text += sprintf(", %d starting", h.Starting)
	}
	const withheld = "see the node's log for the error"
	switch streak := h.FailedInARow + h.NotNowInARow; {
	case h.Trouble == failing.Frozen:
		return cell{text + "; it is frozen: its process is suspended or blocked", red}
	case h.Trouble == failing.Full:
		return cell{text + "; its queue is full", yellow}
	case h.Trouble == status.Crashing && h.Worker && !h.Down:
		return cell{sprintf("%s; it keeps crashing: %s", text, cmp.Or(h.LastCrash, withheld)), red}
	case h.Trouble == status.Crashing:
		return cell{sprintf("%s; it cannot run: %s", text, cmp.Or(h.LastCrash, withheld)), red}
	case h.Trouble == status.Failing, h.Trouble == status.NotNow, h.Trouble == status.Retrying:
		return cell{sprintf("%s; %s in a row not handled: %s", text, counted(streak, "message"), cmp.Or(h.LastFailure, withheld)), yellow}
	case streak > 0:
		text += sprintf("; %s in a row not handled", counted(streak, "message"))
	}
	return cell{text, plain}
}
