package cli

import (
	"cmp"
	"context"

	"github.com/parley-mesh/parley/cmd/internal/agent/admin"
	"github.com/parley-mesh/parley/cmd/internal/cli/command"
	"github.com/parley-mesh/parley/internal/control/api"
)

func rttCommand() *command.Command {
	return &command.Command{
		Name: "rtt", Category: "Cluster", Args: "[NODE] NODE", MinArgs: 1, MaxArgs: 2,
		Summary: "show the round-trip time between two nodes",
		Description: `Shows the latest and the median of the last 15 UDP probes that the failure detector has sent.
A new probe is sent only if there was none in the last ten seconds. With one NODE, the other
end is the local node. To measure the messaging connection instead, use "parley ping".`,
		Examples: `
$ parley rtt node2
$ parley rtt node2 node1 --json`,
		Options: command.New[rttOptions],
	}
}

// roundTrip is the JSON result of rtt.
type roundTrip struct {
	api.Pair
	Median float64 `json:"rtt_median_ms"`
	Last   float64 `json:"rtt_ms"`
	Probes int     `json:"probes"`

	// Node and Millis repeat To and Last under the names that other commands use.
	Node   string  `json:"node"`
	Millis float64 `json:"time_ms"`
}

type rttOptions struct {
	clusterOptions
	json bool
}

func (o *rttOptions) Flags(f *command.Flags) {
	f.JSON(&o.json)
	o.clusterOptions.Flags(f)
	f.CompleteArgs(o.completeNodes)
}

func (o *rttOptions) Run(ctx context.Context, c *command.Invocation) error {
	between := api.Pair{To: c.Arg(len(c.Args) - 1)}
	if len(c.Args) == 2 {
		between.From = c.Arg(0)
	}
	return o.show(ctx, c, between)
}

func (o *rttOptions) show(ctx context.Context, c *command.Invocation, between api.Pair) error {
	return o.withCluster(ctx, c, func(ctx context.Context, m admin.Cluster) (err error) {
		for _, end := range []*string{&between.From, &between.To} {
			*end, err = oneNode(ctx, c, m, *end)
			if err != nil {
				return err
			}
		}
		l, err := m.RoundTrip(ctx, between)
		if err != nil {
			return err
		}
		if o.json {
			return c.PrintJSON(roundTrip{
				Pair: between, Median: millis(l.Median), Last: millis(l.RTT), Probes: l.Samples,
				Node: between.To, Millis: millis(l.RTT),
			})
		}
		return c.Print(sprintf("%s from %s to %s (median of %s, the latest %s)\n",
			short(l.Median), cmp.Or(between.From, "here"), between.To, counted(l.Samples, "probe"), short(l.RTT)))
	})
}
