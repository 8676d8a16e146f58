package main

import (
	"fmt"
	"time"
)

// A link is the path between a host, near or other, and all the rest. Both directions are alike.
type link struct {
	name       string
	rtt        time.Duration // of the idle link
	mbit       float64       // counted with the headers of IP and TCP
	buffer     time.Duration // the longest wait at the bottleneck; packets beyond it are dropped
	loss       float64       // percent of the segments
	congestion string        // TCP's algorithm on all hosts; "": the kernel's default
}

// The thin links use Reno, which fills their buffers. BBR would keep them almost empty.
var links = []link{
	{name: "2ms", rtt: 2 * time.Millisecond, mbit: 500, buffer: 50 * time.Millisecond},
	{name: "30ms", rtt: 30 * time.Millisecond, mbit: 500, buffer: 50 * time.Millisecond},
	{name: "120ms", rtt: 120 * time.Millisecond, mbit: 500, buffer: 120 * time.Millisecond},
	{name: "lossy", rtt: 30 * time.Millisecond, mbit: 500, buffer: 50 * time.Millisecond, loss: 1},
	{name: "200k", rtt: 100 * time.Millisecond, mbit: 0.2, buffer: 2 * time.Second, congestion: "reno"},
	{name: "250k", rtt: 100 * time.Millisecond, mbit: 0.25, buffer: 200 * time.Millisecond, congestion: "reno"},
	{name: "1M", rtt: 60 * time.Millisecond, mbit: 1, buffer: time.Second, congestion: "reno"},
	{name: "2M", rtt: 40 * time.Millisecond, mbit: 2, buffer: 2 * time.Second, congestion: "reno"},
	{name: "10M", rtt: 30 * time.Millisecond, mbit: 10, buffer: 50 * time.Millisecond},
	{name: "100M", rtt: 30 * time.Millisecond, mbit: 100, buffer: 50 * time.Millisecond},
	{name: "1500ms", rtt: 1500 * time.Millisecond, mbit: 10, buffer: 500 * time.Millisecond},
}

func (l link) String() string {
	s := fmt.Sprintf("%v round trip, %g Mbit/s, %v of buffer", l.rtt, l.mbit, l.buffer)
	if l.loss > 0 {
		s += fmt.Sprintf(", %g %% loss", l.loss)
	}
	if l.congestion != "" {
		s += ", " + l.congestion
	}
	return s
}

// timeFor returns how long the link takes to transmit n bytes.
func (l link) timeFor(n int) time.Duration { return time.Duration(float64(n) * 8000 / l.mbit) }

// bytesIn returns how many bytes the link transmits in d.
func (l link) bytesIn(d time.Duration) int { return int(d.Seconds() * l.mbit * 1e6 / 8) }
