package main

import (
	"fmt"
	"slices"
	"time"
)

const (
	lossPercent = 5
	burstSize   = 1000
	steadyRate  = 100
)

// pace is the timing of a workload's calls.
type pace int

const (
	single    pace = iota // one per second
	steady                // steadyRate
	burst                 // all at the same time
	sustained             // the flag -rate
)

// workload is one row of the broadcast table.
type workload struct {
	name   string
	pace   pace
	spread bool // the nodes take turns to send
	lossy  bool
}

func (w workload) String() string { return w.name }

// The order matters. The first workload needs a sender without connections. The last two open connections between all
// nodes, whose heartbeats would add to the traffic of later workloads.
var (
	allWorkloads = []workload{
		{name: "single", pace: single},
		{name: "one", pace: steady},
		{name: "burst", pace: burst},
		{name: "sustained", pace: sustained},
		{name: "one-loss", pace: steady, lossy: true},
		{name: "burst-loss", pace: burst, lossy: true},
		{name: "spread", pace: steady, spread: true},
		{name: "spread-loss", pace: steady, spread: true, lossy: true},
	}

	// The default -rate is meant for a much smaller cluster than the default one.
	defaultWorkloads = slices.DeleteFunc(slices.Clone(allWorkloads), func(w workload) bool { return w.pace == sustained })
)

// schedule is a series of evenly spaced calls.
type schedule struct {
	count    int
	interval time.Duration
	senders  int
}

// sender returns the node that sends a message. A lone sender is not the seed, which every node has contacted.
func (s schedule) sender(message int) int {
	if s.senders == 1 {
		return 1
	}
	return message % s.senders
}

func (w workload) schedule() schedule {
	s := schedule{count: burstSize, senders: 1}
	if w.spread {
		s.senders = *nodes
	}
	switch w.pace {
	case single:
		s.count, s.interval = 1+int(duration.Seconds()), time.Second
	case steady, sustained:
		s.count, s.interval = max(1, int(duration.Seconds()*float64(w.rate()))), time.Second/time.Duration(w.rate())
	}
	return s
}

func (w workload) rate() int {
	if w.pace == sustained {
		return *rate
	}
	return steadyRate
}

func (w workload) title() string {
	title := fmt.Sprintf("%d/s from one node", w.rate())
	switch {
	case w.pace == single:
		title = "single messages"
	case w.pace == burst:
		title = fmt.Sprint("burst of ", burstSize)
	case w.spread:
		title = fmt.Sprintf("%d/s from all nodes", w.rate())
	}
	if w.lossy {
		title += fmt.Sprintf(", %d%% loss", lossPercent)
	}
	return title
}
