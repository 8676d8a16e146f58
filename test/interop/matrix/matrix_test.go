//go:build integration

// Package matrix_test tests every role against other SP implementations: stock mangos, NNG's nngcat and nanomsg's
// nanocat. It covers every transport, both listening and dialing, and the boundary message sizes.
// docs/reference/interop.md shows the result.
package matrix_test

import "slices"

// A row pairs one of our roles with its peer role.
type row struct {
	ours, theirs string
	data         direction // which side sends first
	asks         bool      // messages get a reply
}

type direction int

const (
	out direction = 1 << iota // from us
	in                        // to us
)

var rows = []row{
	{"req", "rep", out, true},
	{"rep", "req", in, true},
	{"push", "pull", out, false},
	{"pull", "push", in, false},
	{"pub", "sub", out, false},
	{"sub", "pub", in, false},
	{"surveyor", "respondent", out, true},
	{"respondent", "surveyor", in, true},
	{"pair", "pair", out | in, false},
	{"pair1", "pair1", out | in, false},
	{"bus", "bus", out | in, false},
	{"star", "star", out | in, false},
}

var schemes = []string{"tcp", "tls+tcp", "ipc", "inproc", "ws", "wss"}

// A side is an implementation of our end.
type side struct {
	name    string
	schemes []string
	open    func(setup) (end, error)
	limits  bool // refuses messages over MaxMessage
}

var sides = []side{
	{
		name:    "roles",
		schemes: schemes, open: openRole, limits: true,
	},
	{
		name:    "mangos on Parley's transport",
		schemes: []string{"tcp", "tls+tcp"}, open: openMangosOnOurs,
	},
}

// A program is an implementation of the other end.
type program struct {
	name    string
	command string // executable to look up; "" if it runs in this process
	open    func(setup) (end, error)
	notes   []note
	takes   []capacity
}

// A note explains why some cells are not tested.
type note struct {
	applies func(r row, scheme string) bool
	why     string
}

// A capacity is the largest message that a program accepts, in bytes including the SP header.
type capacity struct {
	applies func(c cell) bool
	bytes   int
	why     string
}

var programs = []program{
	{name: "mangos v3.4.2", open: openMangos},
	{
		name: "nngcat 1.5", command: "nngcat", open: openNngcat,
		notes: []note{
			{hasRole("star"), "Only mangos has STAR"},
			{hasScheme("inproc"), "inproc does not leave a process"},
		},
		takes: []capacity{{
			func(c cell) bool { return c.listens && (c.scheme == "ws" || c.scheme == "wss") }, 1 << 20,
			"An nngcat that dials ws or wss receives at most 1 MiB, including the SP header",
		}},
	},
	{
		name: "nanocat 1.1", command: "nanocat", open: openNanocat,
		notes: []note{
			{hasRole("star"), "Only mangos has STAR"},
			{hasRole("pair1"), "nanomsg has no PAIR v1"},
			{hasScheme("tls+tcp", "wss"), "nanomsg has no TLS"},
			{hasScheme("inproc"), "inproc does not leave a process"},
		},
		takes: []capacity{{
			func(cell) bool { return true }, 1 << 20,
			"nanocat receives at most 1 MiB, including the SP header",
		}},
	},
}

func (p program) note(r row, scheme string) string {
	for _, n := range p.notes {
		if n.applies(r, scheme) {
			return n.why
		}
	}
	return ""
}

// tooLarge returns the reason why the program cannot receive a message of this size, or "".
func (c cell) tooLarge(begins direction, size int) string {
	if begins == in && !c.row.asks { // the program only sends
		return ""
	}
	if c.row.asks || c.row.ours == "pair1" || c.row.ours == "star" {
		size += 4
	}
	for _, t := range c.program.takes {
		if t.applies(c) && size > t.bytes {
			return t.why
		}
	}
	return ""
}

func hasRole(roles ...string) func(row, string) bool {
	return func(r row, _ string) bool { return slices.Contains(roles, r.theirs) }
}

func hasScheme(schemes ...string) func(row, string) bool {
	return func(_ row, scheme string) bool { return slices.Contains(schemes, scheme) }
}
