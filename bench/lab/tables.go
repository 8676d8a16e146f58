package main

import (
	"fmt"
	"io"
	"slices"
	"strings"
)

// A table has a column for each link.
type table struct {
	name, title, legend string
	links               []string // unless -links names others
	atOnce              int      // cells that run side by side, if they need little CPU; default 1
	rows                []row
}

type row struct {
	name, title string
	measure     measurement
	format      func(r, base result, l link) string
	base        string // the row of the same table that this one is compared with
}

var tables = []table{
	{
		name:   "rates",
		title:  "Rates",
		legend: "Mbit/s of payload, and in brackets the share of plain TCP. Jobs are counted a second, of the 400 that the worker's slots allow.",
		links:  []string{"2ms", "30ms", "120ms", "lossy"},
		rows: []row{
			{"tcp", "plain TCP", rate("tcp"), share, ""},
			{"stream", "stream", rate("stream"), share, "tcp"},
			{"relay", "stream through a relay", relayedRate, share, "tcp"},
			{"push", "`Push`", rate("push"), share, "tcp"},
			{"publish", "`Publish`", rate("publish"), share, "tcp"},
			{"nats-publish", "NATS, publish", rate("nats-publish"), share, "tcp"},
			{"request", "`Request`, 4,096 callers", rate("request"), share, "tcp"},
			{"nats-request", "NATS, request, 4,096 callers", rate("nats-request"), share, "tcp"},
			{"outbox", "outbox to a node, while it is filled", rate("outbox"), share, "tcp"},
			{"file", "a file over plain TCP", large(fileByTCP), share, ""},
			{"cp", "`cp` of that file", large(fileByCp), share, "file"},
			{"jobs", "jobs of 10 ms for a group, 64 callers", rate("jobs"), perSecond, ""},
			{"jobs-stored", "the same from an outbox", rate("jobs-stored"), perSecond, ""},
			{"nats-jobs", "NATS, queue group, 64 callers", rate("nats-jobs"), perSecond, ""},
		},
	},
	{
		name:   "thin",
		title:  "1 MiB over a thin link",
		legend: "The time, in brackets as a multiple of plain TCP's; then the bytes sent for each byte of payload, with headers, repeats and gossip.",
		links:  []string{"200k", "250k", "1M", "2M"},
		atOnce: 16,
		rows: []row{
			{"thin-tcp", "plain TCP", mebibyte(fileByTCP), cost, ""},
			{"thin-message", "one request", mebibyte(oneMessage), cost, "thin-tcp"},
			{"thin-cp", "`cp`", mebibyte(fileByCp), cost, "thin-tcp"},
			{"thin-outbox", "an outbox's backlog of 16 messages", mebibyte(backlog), cost, "thin-tcp"},
		},
	},
	{
		name:   "beside",
		title:  "A small request beside bulk to the same node",
		legend: "The median time, in brackets as a multiple of that beside plain TCP.",
		links:  []string{"10M"},
		atOnce: 16,
		rows: []row{
			{"beside-tcp", "plain TCP", beside("tcp"), latency, ""},
			{"beside-stream", "a stream", beside("stream"), latency, "beside-tcp"},
			{"beside-push", "`Push`", beside("push"), latency, "beside-tcp"},
			{"beside-publish", "`Publish`", beside("publish"), latency, "beside-tcp"},
			{"beside-outbox", "an outbox", beside("outbox"), latency, "beside-tcp"},
			{"beside-huge", "eight requests of 1 MiB", beside("huge"), latency, "beside-tcp"},
		},
	},
	{
		name:   "contact",
		title:  "First contact",
		legend: "The time, and in brackets the round trips that it equals.",
		links:  []string{"2ms", "120ms", "1500ms"},
		rows: []row{
			{"first", "first request to a member", firstRequest, roundTrips, ""},
			{"join", "`parley send --join`", sendWithJoin, roundTrips, ""},
		},
	},
	{
		name:   "leaves",
		title:  "Leaves",
		legend: "First messages in round trips of one link; between near and other lie two. Bytes have their headers, and count both directions.",
		links:  []string{"120ms"},
		atOnce: 2,
		rows: []row{
			{"first-member", "first message to a member behind the link", firstSend(third, near, false), roundTrips, ""},
			{"first-in", "to a leaf there", firstSend(third, near, true), roundTrips, ""},
			{"first-out", "from that leaf to a member", firstSend(near, third, true), roundTrips, ""},
			{"first-members", "between members behind two links", firstSend(other, near, false), roundTrips, ""},
			{"first-across", "between leaves there, through a home after a failed punch", firstSend(other, near, true), roundTrips, ""},
			{"idle", "an idle leaf", idleLeaf, bytesPerSecond, ""},
			{"idle-used", "in the minute after a message to and one from a member", usedLeaf, bytesPerSecond, ""},
			{"silent", "until all list a silent leaf as failed", silentLeaf, gap, ""},
		},
	},
	{
		name:   "home",
		title:  "Rates through a home",
		legend: "Mbit/s of payload from leaf to leaf, and in brackets the share of plain TCP on one of their two links.",
		links:  []string{"10M", "100M"},
		rows: []row{
			{"home-tcp", "plain TCP", rate("tcp"), share, ""},
			{"home-stream", "stream", streamThroughHome, share, "home-tcp"},
			{"home-file", "a file over plain TCP", large(fileByTCP), share, ""},
			{"home-cp", "`cp` of that file", large(fileThroughHome), share, "home-file"},
		},
	},
	{
		name:   "gaps",
		title:  "Gaps",
		legend: "The longest time without an answer after the event, while a send begins every 0.1 s.",
		links:  []string{"100M"},
		atOnce: 5,
		rows:   gapRows(),
	},
}

// ratio is empty for a row without a base, or whose base has failed.
func ratio(value, base float64) string {
	if base == 0 {
		return ""
	}
	return fmt.Sprintf(" (%.2f)", value/base)
}

func share(r, base result, _ link) string {
	if r.mbit < 20 {
		return fmt.Sprintf("%.2f", r.mbit) + ratio(r.mbit, base.mbit)
	}
	return fmt.Sprintf("%.0f", r.mbit) + ratio(r.mbit, base.mbit)
}

func perSecond(r, _ result, _ link) string { return fmt.Sprintf("%.0f", r.perSecond) }

func cost(r, base result, _ link) string {
	return fmt.Sprintf("%.1f s%s; %.2f", r.took.Seconds(), ratio(r.took.Seconds(), base.took.Seconds()), r.overhead)
}

func latency(r, base result, _ link) string {
	return fmt.Sprintf("%d ms%s", r.took.Milliseconds(), ratio(r.took.Seconds(), base.took.Seconds()))
}

func roundTrips(r, _ result, l link) string {
	return fmt.Sprintf("%d ms (%.1f)", r.took.Milliseconds(), r.took.Seconds()/l.rtt.Seconds())
}

// A sheet is the selected part of a table, with its results.
type sheet struct {
	table   table
	rows    []row
	links   []link
	results [][]result // by row and link
}

func (s *sheet) cell(i, j int) string {
	row, r := s.rows[i], s.results[i][j]
	text := "**failed**"
	if r.err == nil {
		var base result
		if k := s.indexOf(row.base); k >= 0 {
			base = s.results[k][j]
		}
		text = row.format(r, base, s.links[j])
	}
	if r.failed {
		text += "; **a node was listed as failed**"
	}
	return text
}

func (s *sheet) indexOf(name string) int {
	return slices.IndexFunc(s.rows, func(r row) bool { return r.name == name })
}

func (s *sheet) print(w io.Writer) {
	fmt.Fprintf(w, "## %s\n\n%s\n\n| |", s.table.title, s.table.legend)
	for _, l := range s.links {
		fmt.Fprintf(w, " %s |", l.name)
	}
	fmt.Fprintf(w, "\n| --- |%s\n", strings.Repeat(" ---: |", len(s.links)))
	var notes []string
	for _, l := range s.links {
		notes = append(notes, fmt.Sprintf("`%s`: %v.", l.name, l))
	}
	anyListed := false
	for i, row := range s.rows {
		fmt.Fprintf(w, "| %s |", row.title)
		for j, r := range s.results[i] {
			fmt.Fprintf(w, " %s |", s.cell(i, j))
			anyListed = anyListed || r.failed
			if r.err != nil {
				notes = append(notes, fmt.Sprintf("%s failed at %s: %s", row.name, s.links[j].name, oneLine(r.err)))
			}
			if r.firstLoss != nil {
				notes = append(notes, fmt.Sprintf("The first failed send of %s at %s: %s", row.name, s.links[j].name, oneLine(r.firstLoss)))
			}
		}
		fmt.Fprintln(w)
	}
	if !anyListed {
		notes = append(notes, "No live node was listed as failed.")
	}
	fmt.Fprintf(w, "\n- %s\n\n", strings.Join(notes, "\n- "))
}

func oneLine(err error) string { return strings.Join(strings.Fields(err.Error()), " ") }
