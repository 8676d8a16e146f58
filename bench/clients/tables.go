package main

import (
	"cmp"
	"slices"
	"strconv"
	"strings"

	"github.com/parley-mesh/parley/bench/internal/figures"
)

// table is what a run measures and prints.
type table struct {
	rows    []*row // measured by default
	more    []*row // measured only if -rows names them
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
	smallGo  = load{"go", "Go, 64 B", "Go", 64}
	largeGo  = load{"large", "Go, 16 KiB", "Go", 16 << 10}
	python   = load{"python", "Python, 64 B", "Python", 64}
	blocking = load{"blocking", "`parley.blocking`, 64 B", "Python", 64}
)

// test is what a client program does.
type test struct {
	role        string // "request", "publish", "push", in Go "loop" or "broadcast", or in Python "push-copy"
	to          string // the receiver of requests
	outstanding int
	option      string // of each message, as load.py names it; empty for none
}

const manyCallers = 64

// varyingSizes is the option of a loop whose bodies differ in size.
const varyingSizes = "varying"

var (
	loneRequests  = test{role: "request", to: serviceNode, outstanding: 1}
	requests      = test{role: "request", to: serviceNode, outstanding: manyCallers}
	groupRequests = test{role: "request", to: serviceGroup, outstanding: manyCallers}
	loops         = test{role: "loop"}
	publishes     = test{role: "publish"}
	pushes        = test{role: "push"}
	broadcasts    = test{role: "broadcast"}
	copiedPushes  = test{role: "push-copy"}
)

func (t test) with(option string) test {
	t.option = option
	return t
}

// row has the results of one load and test.
type row struct {
	name, title string
	load        load
	test        test
	base        *row // the row that it is compared with, or nil

	figure [systemCount]figures.Series // µs for a lone request, and otherwise messages a second
	lost   [systemCount]int            // in all rounds and their warm-ups

	// CPU time for each message, in µs.
	cpu            [systemCount]figures.Series // of the agents or servers
	callerCPU      [systemCount]figures.Series // of the program that sends
	firstServerCPU [systemCount]figures.Series // of that program's agent or server
	totalCPU       [systemCount]figures.Series // of all processes
}

func (r *row) String() string { return r.name }

func (r *row) existsInNATS() bool {
	t := r.test
	return r.load.language == "Go" || (t.role == "request" || t.role == "publish") && (t.option == "" || t.option == "header")
}

// serviceLoad returns the load whose language the echo service has. A row shares the service of its base.
func (r *row) serviceLoad() load { return cmp.Or(r.base, r).load }

// speedOver returns how many times faster system s is than other, or than the row's base on s.
func (r *row) speedOver(s, other system) figures.Series {
	switch {
	case r.base != nil:
		return r.figure[s].Over(r.base.figure[s])
	case r.test == loneRequests:
		return r.figure[other].Over(r.figure[s])
	}
	return r.figure[s].Over(r.figure[other])
}

// losses lists the number of lost messages of each system.
func (r *row) losses() string {
	var counts []string
	for s, lost := range r.lost {
		count := "-"
		if len(r.figure[s]) > 0 {
			count = strconv.Itoa(lost)
		}
		counts = append(counts, count)
	}
	return strings.Join(counts, " / ")
}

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
	const loop, confirmed, concurrent, lone = "loop of publishes, a second", "confirmed publishes a second, 64 callers", "requests a second, 64 callers", "lone request, µs"
	goRequests := &row{name: "go-name", title: concurrent, load: smallGo, test: requests}
	rows := []*row{
		{name: "go-loop", title: loop, load: smallGo, test: loops},
		{name: "large-loop", title: loop, load: largeGo, test: loops},
		{name: "go-varying", title: "loop of publishes of 32 to 95 B, a second", load: smallGo, test: loops.with(varyingSizes)},
		{name: "go-publish", title: confirmed, load: smallGo, test: publishes},
		{name: "large-publish", title: confirmed, load: largeGo, test: publishes},
		goRequests,
		{name: "large-name", title: concurrent, load: largeGo, test: requests},
		{name: "go-lone", title: lone, load: smallGo, test: loneRequests},
		{name: "blocking", title: "requests a second, 64 threads; ratios to the Go client", load: blocking, test: requests.with("blocking"), base: goRequests},
	}
	const byGroup = "requests a second, by group"
	more := []*row{
		{name: "go-group", title: byGroup, load: smallGo, test: groupRequests},
		{name: "go-push", title: "pushes a second", load: smallGo, test: pushes},
		{name: "go-broadcast", title: "reliable broadcasts a second", load: smallGo, test: broadcasts},
		{name: "large-lone", title: lone, load: largeGo, test: loneRequests},
		{name: "large-group", title: byGroup, load: largeGo, test: groupRequests},
		{name: "python-lone", title: lone, load: python, test: loneRequests},
		{name: "python-name", title: concurrent, load: python, test: requests},
		{name: "python-group", title: byGroup, load: python, test: groupRequests},
		{name: "python-publish", title: "publishes a second", load: python, test: publishes},
	}
	return table{rows, more, []system{agents, securedAgents, twoNATS, oneNATS}, printPlain}
}

func (t table) allRows() []*row { return slices.Concat(t.rows, t.more) }

func printPlain(rows []*row) {
	figures.PrintHead(2, "client", "measurement", "two agents", "secured agents", "two NATS servers", "one NATS server", "lost by each",
		"ratio", "ratio, secured", "ratio of CPU", "secured / one server")
	for _, r := range rows {
		cells := []string{r.load.title, r.title}
		for _, series := range r.figure {
			cells = append(cells, series.Figure())
		}
		figures.PrintRow(append(cells,
			r.losses(),
			r.speedOver(agents, twoNATS).RatioAndRange(),
			r.speedOver(securedAgents, twoNATS).Ratio(),
			r.cpu[agents].Over(r.cpu[twoNATS]).Ratio(),
			r.speedOver(securedAgents, oneNATS).RatioAndRange(),
		)...)
	}
}

// printRequestCPU compares the CPU time of concurrent Go requests through secured agents and through one NATS server.
func printRequestCPU(rows []*row) {
	rows = slices.DeleteFunc(slices.Clone(rows), func(r *row) bool { return r.load.language != "Go" || r.test.outstanding != manyCallers })
	if len(rows) == 0 {
		return
	}
	figures.PrintHead(2, "CPU per request, µs", "to", "caller + its agent", "caller + NATS server", "ratio",
		"all four processes", "all three with NATS", "ratio")
	for _, r := range rows {
		cells := []string{r.load.title, "a node"}
		if r.test.to == serviceGroup {
			cells[1] = "a group"
		}
		var sums [systemCount]figures.Series
		for _, s := range []system{securedAgents, oneNATS} {
			sums[s] = r.callerCPU[s].Plus(r.firstServerCPU[s])
			cell := ""
			if len(sums[s]) > 0 {
				cell = r.callerCPU[s].Figure() + " + " + r.firstServerCPU[s].Figure()
			}
			cells = append(cells, cell)
		}
		ours, theirs := r.totalCPU[securedAgents], r.totalCPU[oneNATS]
		figures.PrintRow(append(cells, sums[securedAgents].Over(sums[oneNATS]).RatioAndRange(),
			ours.Figure(), theirs.Figure(), ours.Over(theirs).RatioAndRange())...)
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
		publish,
		{name: "publish-header", title: "publish with `traceparent`", test: publishes.with("header"), base: publish},
		{name: "push-copy", title: "push to a listener with `answer=False`", test: copiedPushes, base: publish},
		{name: "push", title: "push to a listener that answers", test: pushes, base: publish},
	}
	for _, r := range rows {
		r.load = python
	}
	return table{rows, nil, []system{securedAgents, oneNATS}, printOptions}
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
