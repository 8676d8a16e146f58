package cli

import (
	"strconv"
	"strings"

	"github.com/parley-mesh/parley/cmd/internal/command"
)

// introSections begin the help of the program.
func introSections() []command.Section {
	return []command.Section{
		{Title: "Usage", Code: "parley VERB [flags] [arguments]"},
		{Prose: `Nodes find each other by gossip and talk directly, without a broker. "parley agent"
runs a node. Most other verbs call the local agent over its control socket or, with
--join, join the cluster for one call. "parley help VERB" explains a verb.`},
		{Title: "Examples", Code: `$ parley demo
$ parley agent --name node1                        # until Ctrl-C
$ parley agent --name node2 --join 127.0.0.1:7946  # until Ctrl-C
$ parley send --agent node1 node2 "hello"`},
	}
}

// globalFlags are the flags that the help names as global.
var globalFlags = []string{
	"config", "context", "agent", "socket", "timeout", "json", "identity", "cluster", "key", "key-file", "profile", "log-level", "log-format",
}

// generalSections describes what all commands have in common.
func generalSections() []command.Section {
	exits := command.Section{Title: "Exit codes", Prose: `Data goes to standard output, everything else to standard error. A call with --json
that fails before its first record prints an object "error" with code, exit, message and outcome.`}
	for code, meaning := range exitCodes {
		exits.Entries = append(exits.Entries, command.Entry{Term: strconv.Itoa(code), Meaning: meaning})
	}
	return []command.Section{
		exits,
		{Title: "Configuration", Prose: `A flag wins over its environment variable, and the variable over the configuration
file (--config FILE, TOML). The file's keys are the names of flags. The agent's flags and
the global ones come first; the flags of another verb go in a table of its name.
A TIME is 500ms, 5s, 1h30m or a number of seconds.`, Code: `identity = "node3"
bind = "0.0.0.0:7946"
retry-join = ["10.0.0.5:7946"]
tag = ["role=web"]
[ping]
count = 5`},
		{Title: "Environment", Entries: []command.Entry{
			{Term: "PARLEY_FLAG", Meaning: "a flag of the agent, as in PARLEY_DATA_DIR, or a global flag: " + strings.Join(globalFlags, ", ")},
			{Term: "PARLEY_VERB_FLAG", Meaning: "any other flag, as in PARLEY_SEND_TOPIC; commas separate the values of a repeatable flag"},
			{Term: "PARLEY_HTTP_TOKEN", Meaning: "the token of the agent's HTTP API"},
			{Term: "PARLEY_SOCKET_DIR", Meaning: "the only directory to use for control sockets"},
			{Term: "XDG_CONFIG_HOME", Meaning: "the directory that holds parley/contexts"},
			{Term: "NO_COLOR", Meaning: "turns colours off"},
			{Term: "COLUMNS", Meaning: "the width of the help"},
		}},
	}
}
