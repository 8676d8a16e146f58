package main

import (
	"slices"

	"github.com/parley-mesh/parley/bench/internal/figures"
)

// table is what a run measures and prints.
type table struct {
	rows    []*row
	systems []system
	print   func([]*row)
}

// load is a client program with a size of body.
type load struct {
	name, title string
	language    string
	size        int
}

var (
	smallGo = load{"go", "Go, 64 B", "Go", 64}
	largeGo = load{"large", "Go, 16 KiB", "Go", 16 << 10}
	python  = load{"python", "Python, 64 B", "Python", 64}
)

// test is what a client program does.
type test struct {
	role        string // "request", "publish", or in Python "push" and "push-copy"
	to          string // the receiver of requests
	outstanding int
	option      string // of each message, as load.py names it; empty for none
}

var (
	loneRequests  = test{role: "request", to: serviceNode, outstanding: 1}
	requests      = test{role: "request", to: serviceNode, outstanding: 64}
	groupRequests = test{role: "request", to: serviceGroup, outstanding: 64}
	publishes     = test{role: "publish"}
	pushes        = test{role: "push"}
	copiedPushes  = test{role: "push-copy"}
)

func (t test) with(option string) test {
	t.option = option
	return t
}

func (t test) existsInNATS() bool {
	return (t.role == "request" || t.role == "publish") && (t.option == "" || t.option == "header")
}

// row has the results of one load and test.
type row struct {
	name, title string
	load        load
	test        test
	base        *row // the plain message that it is compared with, or nil

	figure [systemCount]figures.Series // µs for a lone request, and otherwise messages a second
	cpu    [systemCount]figures.Series // µs of the agents or servers for each message
}

func (r *row) String() string { return r.name }

// withBases returns rows, and before them the rows that they are compared with.
func withBases(rows []*row) (all []*row) {
	for _, r := range rows {
		if r.base != nil && !slices.Contains(all, r.base) {
			all = append(all, r.base)
		}
		all = append(all, r)
	}
	return all
}

func plainTable() table {
	var rows []*row
	for _, l := range []load{smallGo, largeGo, python} {
		rows = append(rows,
			&row{name: l.name + "-lone", title: "lone request, µs", load: l, test: loneRequests},
			&row{name: l.name + "-name", title: "requests a second, by name", load: l, test: requests},
			&row{name: l.name + "-group", title: "by group", load: l, test: groupRequests},
			&row{name: l.name + "-publish", title: "publishes a second", load: l, test: publishes},
		)
	}
	return table{rows, []system{agents, securedAgents, twoNATS, oneNATS}, printPlain}
}

func printPlain(rows []*row) {
	figures.PrintHead(2, "client", "measurement", "two agents", "secured agents", "two NATS servers", "one NATS server",
		"ratio", "ratio, secured", "ratio of CPU")
	for i, r := range rows {
		cells := []string{"", r.title}
		if i == 0 || rows[i-1].load != r.load {
			cells[0] = r.load.title
		}
		for _, series := range r.figure {
			cells = append(cells, series.Figure())
		}
		figures.PrintRow(append(cells,
			r.figure[agents].Over(r.figure[twoNATS]).RatioAndRange(),
			r.figure[securedAgents].Over(r.figure[twoNATS]).Ratio(),
			r.cpu[agents].Over(r.cpu[twoNATS]).Ratio(),
		)...)
	}
}

func optionsTable() table {
	request := &row{name: "request", title: "plain request", test: requests}
	publish := &row{name: "publish", title: "plain publish", test: publishes}
	rows := []*row{
		request,
		{name: "header", title: "request with `traceparent`", test: requests.with("header"), base: request},
		{name: "wait", title: "request with `wait`", test: requests.with("wait"), base: request},
		{name: "ttl", title: "request with `ttl`", test: requests.with("ttl"), base: request},
		{name: "idempotent", title: "request with `idempotent`", test: requests.with("idempotent"), base: request},
		{name: "key", title: "request with a key", test: requests.with("key"), base: request},
		publish,
		{name: "publish-header", title: "publish with `traceparent`", test: publishes.with("header"), base: publish},
		{name: "push-copy", title: "push to a listener with `answer=False`", test: copiedPushes, base: publish},
		{name: "push", title: "push to a listener that answers", test: pushes, base: publish},
	}
	for _, r := range rows {
		r.load = python
	}
	return table{rows, []system{securedAgents, oneNATS}, printOptions}
}

func printOptions(rows []*row) {
	figures.PrintHead(1, "message", "agents' CPU, µs", "multiple of plain", "messages a second", "one NATS server", "ratio")
	for _, r := range rows {
		var multiple figures.Series
		if r.base != nil {
			multiple = r.cpu[securedAgents].Over(r.base.cpu[securedAgents])
		}
		ours, theirs := r.figure[securedAgents], r.figure[oneNATS]
		figures.PrintRow(r.title, r.cpu[securedAgents].Figure(), multiple.RatioAndRange(), ours.Figure(), theirs.Figure(), ours.Over(theirs).Ratio())
	}
}
