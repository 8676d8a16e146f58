package cli

import (
	"strconv"
	"strings"

	"github.com/parley-mesh/parley/cmd/internal/cli/command"
	"github.com/parley-mesh/parley/internal/control/api"
)

var commonCommands = []string{"agent", "init", "demo", "send", "request", "listen", "publish", "subscribe", "members", "info", "doctor", "outbox", "ca"}

const introduction = `Nodes discover each other by gossip and exchange messages directly, without a broker.
"parley agent" runs a node. Most other commands call that agent over a local socket. With
--join they need no agent, and join the cluster as a temporary node for one call.`

const firstExamples = `$ parley agent --name node1                        # until Ctrl-C
$ parley agent --name node2 --join 127.0.0.1:7946  # until Ctrl-C
$ parley send --agent node1 node2 "hello"`

var globalFlags = []string{
	"config", "context", "agent", "socket", "timeout", "json", "identity", "cluster", "key", "key-file", "profile",
	"proxy", "leaf-direct", "log-level", "log-format",
}

func helpTopics() []command.Topic {
	return []command.Topic{
		{Name: "exit-codes", Summary: "what each exit code means", Sections: exitSections()},
		{Name: "config", Summary: "the configuration file and the environment", Sections: configSections()},
	}
}

func exitSections() []command.Section {
	exits := command.Section{Title: "Exit codes", Prose: "Commands write data to standard output, and everything else to standard error."}
	names := command.Section{Title: "Error codes", Prose: `With --json, a command that fails before its first record prints an "error" object with the
fields code, exit, message and outcome. Error codes are stable, and each maps to one exit code:`}
	codes := make(map[int][]string)
	for _, code := range api.Codes() {
		exit := api.ExitCode(code)
		codes[exit] = append(codes[exit], string(code))
	}
	for exit, meaning := range exitCodes {
		exits.Entries = append(exits.Entries, command.Entry{Term: strconv.Itoa(exit), Meaning: meaning})
		if codes[exit] != nil {
			names.Entries = append(names.Entries, command.Entry{Term: strconv.Itoa(exit), Meaning: strings.Join(codes[exit], ", ")})
		}
	}
	return []command.Section{exits, names}
}

func configSections() []command.Section {
	return []command.Section{
		{Title: "Configuration", Prose: `You can also set a flag with an environment variable, or with a key in the TOML file given
by --config. Flags override variables, and variables override the file. A TIME is a duration
such as 500ms, 1h30m or 7d, or a number of seconds. A FILE, DIRECTORY or PATH may begin
with ~ or $HOME.

Each key has the name of its flag. Agent flags and global flags go at the top of the file.
Other flags go in a table named after their command, which its subcommands share, such as
[outbox]. --config and flags without a variable have no key. In this example, "count" in
[ping] is equivalent to PARLEY_PING_COUNT:`, Code: `identity = "node3"
bind = "0.0.0.0:7946"
retry-join = ["10.0.0.5:7946"]
tag = ["role=web"]
[ping]
count = 5`},
		{Title: "Environment", Entries: []command.Entry{
			{Term: "PARLEY_FLAG", Meaning: "an agent flag, as in PARLEY_DATA_DIR, or a global flag: " + strings.Join(globalFlags, ", ")},
			{Term: "PARLEY_COMMAND_FLAG", Meaning: "any other flag, as in PARLEY_SEND_TOPIC; separate the values of a repeatable flag with commas"},
			{Term: "PARLEY_HTTP_TOKEN", Meaning: "the token for the agent's HTTP API"},
			{Term: "PARLEY_SOCKET_DIR", Meaning: "the only directory to use for control sockets"},
			{Term: "XDG_CONFIG_HOME", Meaning: "the directory that contains parley/contexts"},
			{Term: "NO_COLOR", Meaning: "disables colored output"},
			{Term: "COLUMNS", Meaning: "the width of the help text"},
		}},
	}
}
