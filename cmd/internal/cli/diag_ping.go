package cli

import (
	"cmp"
	"context"
	"errors"
	"math"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/agent/admin"
	"github.com/parley-mesh/parley/cmd/internal/cli/command"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/text/display"
)

func pingCommand() *command.Command {
	return &command.Command{
		Name: "ping", Category: "Messages", Args: "NODE", MinArgs: 1, MaxArgs: 1,
		Summary: "measure round-trip latency to a node",
		Description: `Sends pings over the same connection as messages, until --count or an interrupt. The node
itself replies, so it needs no listener. If NODE is a @GROUP, any member replies. A relayed
ping shows its relay. The exit code is 0 if at least one reply arrived.

--probes sends no pings, and shows the failure detector's measurements instead, like
"parley rtt". Add --from for the round-trip time between two other nodes.`,
		Examples: `
$ parley ping node2  # until Ctrl-C
$ parley ping node2 -c 5 -i 200ms
$ parley ping node2 --probes
$ parley ping node1 --from node2
$ parley ping --join 10.0.0.5:7946 --identity alice node2 -c 1`,
		Options: command.New[pingOptions],
	}
}

type pingOptions struct {
	messageOptions
	count    int
	interval time.Duration
	probes   bool
	from     string

	countFrom, intervalFrom command.Source
}

func (o *pingOptions) Flags(f *command.Flags) {
	f.Int(&o.count, "count", "stop after `N` pings; 0: no limit").Alias("c").Source(&o.countFrom)
	f.Duration(&o.interval, "interval", "`TIME` between pings").Alias("i").Default(time.Second).Source(&o.intervalFrom)
	f.Bool(&o.probes, "probes", "show the round-trip time measured by the failure detector, then exit")
	f.String(&o.from, "from", "show the probes of `NODE` instead of the local node; implies --probes").Complete(o.completeFrom)
	o.ownerFlag(f)
	o.waitFlag(f)
	f.JSON(&o.json)
	o.clusterOptions.Flags(f)
	f.CompleteArgs(o.completeNodes)
}

// pong is the JSON record of one ping.
type pong struct {
	Node   string    `json:"node"`
	Seq    int       `json:"seq"`
	Time   time.Time `json:"time"`
	Millis float64   `json:"time_ms,omitempty"`
	Via    string    `json:"via,omitempty"`
	Error  string    `json:"error,omitempty"`
}

func (o *pingOptions) Run(ctx context.Context, c *command.Invocation) error {
	to, err := o.target(c, "ping")
	if err != nil {
		return err
	}
	if o.probes || o.from != "" {
		return o.showProbes(ctx, c, to)
	}
	if o.count < 0 || o.interval <= 0 || o.timeout <= 0 {
		return usage("--count must be at least 0, and --interval and --timeout must be greater than 0")
	}
	return command.Interruptible(ctx, func(ctx context.Context) error {
		return o.connect(ctx, c, func(ctx context.Context, m admin.Cluster) error { return o.pingAll(ctx, c, m, to) })
	})
}

func (o *pingOptions) completeFrom(ctx context.Context, c *command.Invocation) []string {
	return o.fromMembers(ctx, c, targetsOf)
}

func (o *pingOptions) showProbes(ctx context.Context, c *command.Invocation, to api.SendOptions) error {
	if max(o.countFrom, o.intervalFrom, o.ownerFrom) == command.FromFlag {
		return usage("--probes and --from show one measurement and send no pings; omit --count, --interval and --owner")
	}
	rtt := rttOptions{o.clusterOptions, o.json}
	return rtt.show(ctx, c, api.Pair{From: o.from, To: to.Node})
}

func (o *pingOptions) pingAll(ctx context.Context, c *command.Invocation, m admin.Cluster, to api.SendOptions) error {
	if !o.json {
		c.Notice("PING %s", to.Node)
	}
	var stats pingStats
	start := time.Now()
	tick := time.NewTicker(o.interval)
	defer tick.Stop()
	for {
		if err := o.pingOnce(ctx, c, m, to, &stats); err != nil {
			return err
		}
		if stats.sent == o.count {
			break
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
		}
		if ctx.Err() != nil {
			break
		}
	}
	if !o.json {
		c.Notice("\n--- %s ping statistics ---\n%s, time %s", to.Node, stats.String(), short(time.Since(start)))
	}
	if stats.received == 0 {
		return stats.last
	}
	return nil
}

// pingOnce returns an error only if pinging should stop.
func (o *pingOptions) pingOnce(ctx context.Context, c *command.Invocation, m admin.Cluster, to api.SendOptions, stats *pingStats) error {
	seq := stats.sent + 1
	one, cancel := context.WithTimeout(ctx, o.timeout)
	defer cancel()
	answer, err := m.Ping(one, to)
	rtt := answer.Took
	if err != nil && ctx.Err() != nil { // interrupted
		stats.add(rtt, err)
		return nil
	}
	out := pong{Node: cmp.Or(answer.Member, to.Node), Seq: seq, Time: time.Now(), Millis: millis(rtt), Via: answer.Via}
	stats.add(rtt, err)
	if err != nil {
		var f *api.Fault
		if stats.received == 0 && (!errors.As(err, &f) || f.Exit != api.ExitCode(api.CodeTimeout)) {
			return err
		}
		out.Error = err.Error()
	}
	switch {
	case o.json:
		return c.PrintJSON(out)
	case err != nil:
		c.Notice("%s: seq=%d %s", to.Node, seq, display.Line(err.Error()))
	default:
		way := ""
		if answer.Via != "" {
			way = " via " + display.Word(answer.Via)
		}
		_, err = c.Stdout.Write([]byte(sprintf("reply from %s%s: seq=%d time=%s\n", display.Word(cmp.Or(answer.Member, to.Node)), way, seq, short(rtt))))
		return err
	}
	return nil
}

type pingStats struct {
	sent, received int
	min, max, sum  time.Duration
	squares        float64
	last           error
}

func (s *pingStats) add(rtt time.Duration, err error) {
	s.sent++
	if err != nil {
		s.last = err
		return
	}
	if s.received == 0 || rtt < s.min {
		s.min = rtt
	}
	s.received++
	s.max = max(s.max, rtt)
	s.sum += rtt
	s.squares += float64(rtt) * float64(rtt)
}

func (s *pingStats) String() string {
	lost := 0.0
	if s.sent > 0 {
		lost = 100 * float64(s.sent-s.received) / float64(s.sent)
	}
	out := sprintf("%d sent, %d received, %.0f%% lost", s.sent, s.received, lost)
	if s.received > 0 {
		avg := s.sum / time.Duration(s.received)
		dev := time.Duration(math.Sqrt(max(0, s.squares/float64(s.received)-float64(avg)*float64(avg))))
		out += sprintf(", min/avg/max/mdev %s/%s/%s/%s", short(s.min), short(avg), short(s.max), short(dev))
	}
	return out
}
