package cli

import (
	"slices"
	"strconv"
	"strings"

	"github.com/urfave/cli/v2"
)

// section is a part of a help page. help.go renders sections for a terminal, and
// man.go as a manual page.
type section struct {
	title   string
	prose   string  // paragraphs to wrap; indented lines stay as they are
	entries []entry // a table of two columns
	code    string  // lines that are never wrapped
}

type entry struct{ term, meaning string }

// addEntry appends e to the section of that title, which it adds if necessary.
func addEntry(sections []section, title string, e entry) []section {
	i := slices.IndexFunc(sections, func(s section) bool { return s.title == title })
	if i < 0 {
		return append(sections, section{title: title, entries: []entry{e}})
	}
	sections[i].entries = append(sections[i].entries, e)
	return sections
}

// paragraphs joins the lines of each paragraph of prose. An empty line, an
// indented line and the item of a list each begin a new element.
func paragraphs(prose string) (all []string) {
	open := false
	for line := range strings.Lines(prose) {
		line = strings.TrimRight(line, "\n")
		if open && !verbatim(line) && !strings.HasPrefix(line, "- ") {
			all[len(all)-1] += " " + line
		} else {
			all = append(all, line)
		}
		open = !verbatim(line)
	}
	return all
}

func verbatim(line string) bool { return line == "" || line[0] == ' ' || line[0] == '\t' }

// programPage is the help of the whole program.
func programPage(app *cli.App) []section {
	page := []section{
		{title: "Usage", code: "parley VERB [flags] [arguments]"},
		{prose: `Nodes find each other by gossip and talk directly, without a broker. "parley agent"
runs a node. Most other verbs call the local agent over its control socket or, with
--join, join the cluster for one call. "parley help VERB" explains a verb.`},
		{title: "Examples", code: `$ parley demo
$ parley agent --name node1                        # until Ctrl-C
$ parley agent --name node2 --join 127.0.0.1:7946  # until Ctrl-C
$ parley send --agent node1 node2 "hello"`},
	}
	for _, c := range app.VisibleCommands() {
		page = addEntry(page, c.Category, entry{c.Name, c.Usage})
	}
	return append(page, generalSections()...)
}

// generalSections describes what all verbs have in common.
func generalSections() []section {
	exits := section{title: "Exit codes", prose: `Data goes to standard output, everything else to standard error. A call with --json
that fails before its first record prints an object "error" with code, exit, message and outcome.`}
	for code, meaning := range exitCodes {
		exits.entries = append(exits.entries, entry{strconv.Itoa(code), meaning})
	}
	return []section{
		exits,
		{title: "Configuration", prose: `A flag wins over its environment variable, and the variable over the configuration
file (--config FILE, TOML). The file's keys are the names of flags. The agent's flags and
the global ones come first; the flags of another verb go in a table of its name.
A TIME is 500ms, 5s, 1h30m or a number of seconds.`, code: `identity = "node3"
bind = "0.0.0.0:7946"
retry-join = ["10.0.0.5:7946"]
tag = ["role=web"]
[ping]
count = 5`},
		{title: "Environment", entries: []entry{
			{"PARLEY_FLAG", "a flag of the agent, as in PARLEY_DATA_DIR, or a global flag: " + strings.Join(globalFlags, ", ")},
			{"PARLEY_VERB_FLAG", "any other flag, as in PARLEY_SEND_TOPIC; commas separate the values of a repeatable flag"},
			{"PARLEY_HTTP_TOKEN", "the token of the agent's HTTP API"},
			{"PARLEY_SOCKET_DIR", "the only directory to use for control sockets"},
			{"XDG_CONFIG_HOME", "the directory that holds parley/contexts"},
			{"NO_COLOR", "turns colours off"},
			{"COLUMNS", "the width of the help"},
		}},
	}
}

// verbPage is the help of one verb.
func verbPage(c *cli.Command) []section {
	page := []section{{title: "Usage", code: synopsis(c)}}
	if c.Description != "" {
		page = append(page, section{prose: c.Description})
	}
	for _, sub := range c.VisibleCommands() {
		page = addEntry(page, "Verbs", entry{sub.Name, sub.Usage})
	}
	if examples := strings.TrimSpace(c.CustomHelpTemplate); examples != "" {
		page = append(page, section{title: "Examples", code: examples})
	}
	page = append(page, flagSections(c)...)
	var variables []string
	for _, f := range c.VisibleFlags() {
		if name := f.Names()[0]; configurable(verbOf(c), name) {
			variables = append(variables, envName(verbOf(c), name))
		}
	}
	if len(variables) > 0 {
		slices.Sort(variables)
		page = append(page, section{title: "Environment", prose: strings.Join(variables, ", ")})
	}
	return page
}

func synopsis(c *cli.Command) string {
	s := c.HelpName
	if len(c.Subcommands) > 0 {
		s += " VERB"
	}
	if len(c.Flags) > 0 {
		s += " [flags]"
	}
	return strings.TrimSpace(s + " " + c.ArgsUsage)
}
