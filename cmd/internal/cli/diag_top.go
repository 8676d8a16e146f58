package cli

import (
	"cmp"
	"context"
	"slices"
	"strconv"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/cmd/internal/agent/admin"
	"github.com/parley-mesh/parley/cmd/internal/cli/command"
	"github.com/parley-mesh/parley/cmd/internal/doctor"
)

func topCommand() *command.Command {
	return &command.Command{
		Name: "top", Category: "Cluster",
		Summary: "watch the findings, latency and traffic of all nodes",
		Description: `Shows a live table of all nodes. Nodes with a "parley doctor" finding come first, then the
busiest. On a terminal the table is redrawn; a file or pipe gets one table per update.

RTT is the median round-trip time of the local node's probes, or of one ping for a leaf. A
leaf's STATUS lists its homes. LIMIT is the limit that the node is closest to. Rates cover
the last five to ten seconds. With an --interval below 10s, each update queries 16 nodes, so
some rows are older in a large cluster. The table lists at most 256 leaves, and counts the rest.`,
		Examples: `
$ parley top --count 1
$ parley top --interval 5s  # until Ctrl-C`,
		Options: command.New[topOptions],
	}
}

type topOptions struct {
	clusterOptions
	count    int
	interval time.Duration
	json     bool
}

func (o *topOptions) Flags(f *command.Flags) {
	f.Int(&o.count, "count", "stop after `N` updates; 0: no limit; 1: query all nodes once").Alias("c")
	f.Duration(&o.interval, "interval", "`TIME` between updates").Alias("i").Default(2 * time.Second)
	f.JSON(&o.json)
	o.clusterOptions.Flags(f)
}

func (o *topOptions) Run(ctx context.Context, c *command.Invocation) error {
	if o.count < 0 || o.interval <= 0 {
		return usage("--count must be at least 0, and --interval greater than 0")
	}
	return o.repeat(ctx, c, o.count, o.interval, func(ctx context.Context, m admin.Cluster) error {
		view, err := m.Examine(ctx, doctor.Query{Live: o.count != 1 && o.interval < 10*time.Second})
		switch {
		case err != nil:
			return err
		case o.json:
			return c.PrintJSON(view)
		case o.count == 1:
			return c.Print(topText(c, view))
		}
		return redraw(c, topText(c, view))
	})
}

func topText(c *command.Invocation, view doctor.View) string {
	const maxFindings = 5
	head := [][]cell{{{view.Now.Local().Format(time.TimeOnly), faint}, {"seen from " + view.Node + ": " + view.Summary, plain}}}
	var findings [][]cell
	all := slices.Concat(view.Findings, view.Notes)
	for _, f := range all[:min(len(all), maxFindings)] {
		findings = append(findings, findingRow(f, bold))
	}
	last := cell{doctor.Plain(view.Verdict), green}
	if len(view.Findings) > 0 {
		last = cell{counted(len(view.Findings), "finding") + `; run "parley doctor" for advice`, faint}
	}

	rank := func(m doctor.Member) int {
		return slices.Index([]doctor.Result{doctor.Fail, doctor.Warn, ""}, m.Result)
	}
	load := func(m doctor.Member) int {
		if m.Rates == nil {
			return -1
		}
		return int(m.Rates.Sent + m.Rates.Received + m.Rates.Failed)
	}
	slices.SortStableFunc(view.Members, func(a, b doctor.Member) int { return cmp.Or(rank(a)-rank(b), cmp.Compare(load(b), load(a))) })
	rows := [][]cell{nil}
	for _, title := range []string{"NAME", "STATUS", "RTT", "OUT/S", "IN/S", "FAIL/S", "OUTBOX", "LIMIT", "VERSION"} {
		rows[0] = append(rows[0], cell{title, faint})
	}
	for _, m := range view.Members {
		rows = append(rows, topRow(m))
	}
	summary := [][]cell{{last}}
	if unlisted := view.DescribeUnlisted(); unlisted != "" {
		summary = append(summary, []cell{{unlisted, faint}})
	}
	return tableText(c, head) + tableText(c, findings) + tableText(c, append(summary, nil)) + tableText(c, rows)
}

func topRow(m doctor.Member) []cell {
	state, rtt, figures := string(m.State()), "-", slices.Repeat([]cell{{"-", plain}}, 5)
	if m.Leaf && m.Status == cluster.Alive {
		state = leafWord(m.Homes)
	}
	if m.Via != "" {
		state = "via " + m.Via
	}
	if m.Median > 0 {
		rtt = short(time.Duration(m.Median * float64(time.Millisecond)))
	}
	if r := m.Rates; r != nil {
		figures = []cell{
			rateCell(r.Sent, plain), rateCell(r.Received, plain), rateCell(r.Failed, red),
			{strconv.FormatUint(m.Waiting, 10), plain}, {"<1%", faint},
		}
		if used := doctor.Percent(m.Fullest); used >= 1 {
			figures[4] = cell{sprintf("%.0f%% %.24s", used, m.Fullest.Name), plain}
		}
	}
	return slices.Concat([]cell{{m.Name, bold + resultColours[m.Result]}, {state, statusColour(state)}, {rtt, plain}}, figures, []cell{{cmp.Or(m.Version, "-"), plain}})
}

func rateCell(rate float64, colour string) cell {
	switch {
	case rate <= 0:
		return cell{"0", faint}
	case rate < 10:
		return cell{sprintf("%.1f", rate), colour}
	}
	return cell{sprintf("%.0f", rate), colour}
}
