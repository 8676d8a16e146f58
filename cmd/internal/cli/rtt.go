package cli

import (
	"cmp"
	"context"

	"github.com/parley-mesh/parley/cmd/internal/api"
	"github.com/parley-mesh/parley/cmd/internal/client"
	"github.com/urfave/cli/v2"
)

func (p *program) rttCommand() *cli.Command {
	return &cli.Command{
		Name: "rtt", Category: "Cluster", ArgsUsage: "[NODE] NODE",
		Usage: "show the round trip between two nodes",
		Description: `The times are those of the UDP probes by which nodes detect failures: the median of the
last 15, and the latest. A probe is sent only if there was none for ten seconds. With one NODE
the other end is the local node. "parley ping" measures the connection for messages instead.`,
		CustomHelpTemplate: `
$ parley rtt node2
$ parley rtt node2 node1 --json`,
		Flags:        mailFlags(jsonFlag()),
		BashComplete: p.completeNodes,
		Action:       p.verb("rtt", 1, 2, (*call).rtt),
	}
}

// roundTrip is the JSON result of rtt.
type roundTrip struct {
	api.Pair
	Median float64 `json:"rtt_median_ms"`
	Last   float64 `json:"rtt_ms"`
	Probes int     `json:"probes"`
}

func (c *call) rtt() error {
	between := api.Pair{To: c.Args().Get(c.NArg() - 1)}
	if c.NArg() == 2 {
		between.From = c.Args().First()
	}
	return c.timed(func(ctx context.Context) error {
		return c.mail(ctx, func(ctx context.Context, m client.Cluster) (err error) {
			for _, end := range []*string{&between.From, &between.To} {
				if *end, err = c.oneNode(ctx, m, *end); err != nil {
					return err
				}
			}
			l, err := m.RoundTrip(ctx, between)
			if err != nil {
				return err
			}
			if c.Bool("json") {
				return c.line(roundTrip{between, millis(l.Median), millis(l.RTT), l.Samples})
			}
			c.write(sprintf("%s from %s to %s (median of %s, the latest %s)\n",
				short(l.Median), cmp.Or(between.From, "here"), between.To, counted(l.Samples, "probe"), short(l.RTT)))
			return nil
		})
	})
}
