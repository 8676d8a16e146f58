package cli

import (
	"os"
	"regexp"
	"strings"

	"github.com/parley-mesh/parley/cmd/internal/cli/command"
)

// This file suggests Parley equivalents for the commands and flags of Serf, Consul, NATS, mosquitto and scp.

var foreignCommands = map[string]string{
	"reply": "listen --exec COMMAND --topic SUBJECT --group GROUP", "req": "request --topic SUBJECT @GROUP BODY",
	"stream": "outbox", "consumer": "outbox", "kv": "map", "object": "cp",
	"account": "ca", "latency": "ping", "micro": "groups", "service": "groups",
	"query": "request --all", "check": "doctor", "reachability": "doctor",
	"status": "info", "monitor": "events", "force-leave": "members --forget", "keyring": "keys",
	"forward": "connect NODE NAME --listen PORT", "port-forward": "connect NODE NAME --listen PORT", "nc": "connect", "ssh": "connect NODE ssh",
	"unicast": "send", "rpc": "request", "multicast": "broadcast --to @GROUP",
	"nodes": "members", "server": "agent", "start": "agent", "stop": "leave",
}

const noServer = "Parley has no server: select a local agent with --agent, or connect to any node with --join ADDRESS"

// foreignFlags holds advice for flags from other tools. The first match wins, and an empty commands field matches
// every command.
var foreignFlags = []struct{ commands, flags, advice string }{
	{"subscribe listen", "server", `Parley has no server: start a local agent with "parley agent --join ADDRESS"`},
	{"agent context", "server", "Parley has no server: pass --join the address of any node"},
	{"", "server", noServer},
	{"", "creds user password nkey tlscert tlskey tlsca", `nodes authenticate with certificates (see "parley help ca")`},
	{"publish", "m message", `use "parley publish TOPIC BODY"`},
	{"publish", "count sleep", "send one message per line: seq 10 | parley publish --lines TOPIC"},
	{"request", "node tag", `to ask several nodes, use "parley request --all --to @KEY=VALUE"`},
	{"request", "count", "send one request per line: seq 10 | parley request --lines NODE"},
	{"publish", "q quiet", "the summary goes to standard error, and --json prints the receipt instead"},
	{"publish", "send-on", "--lines sends a message for each line"},
	{"publish", "group queue", `subscribers choose their group, with "parley subscribe --group GROUP"`},
	{"subscribe", "I ignore-subject report-subjects report-subscriptions report-top graph delta-time timestamp", "--json prints each message's topic and time, which a command can filter or count"},
	{"publish request", "force-stdin", `pass "-" as the BODY`},
	{"publish subscribe", "reply match-replies inbox", `for a reply use "parley request --topic TOPIC @GROUP" and "parley listen --group GROUP --exec COMMAND"`},
	{"publish subscribe", "retain last last-per-subject", `subscribers get the last message of "parley publish --keep"`},
	{"publish subscribe", "J jetstream durable stream all new since start-sequence", `topics have no history, but "parley send --outbox" stores messages on disk`},
	{"subscribe", "ack", `each message is acknowledged, and "parley publish --acked" waits for that`},
	{"subscribe", "headers-only subjects-only", "--json prints the topic and the headers as fields"},
	{"subscribe", "translate dump", "pipe --raw or --json into a command, or run one for each message with --exec"},
	{"request", "replies reply-timeout", `a request has one reply, so use --all to collect one from each node`},
	{"request", "r raw translate", "the output is the bare reply, which you can pipe into a command"},
	{"cp", "r R recursive", `cp sends only files, so use "tar c DIRECTORY | parley pipe NODE" to send a directory to a pipe`},
	{"map", "j join", `only an agent can write to a map, so start one with "parley agent --join ADDRESS --map NAME"`},
	{"listen", "queue", "use --group"},
	{"listen", "command echo", "use --exec COMMAND, such as --exec cat"},
}

func foreignFlagAdvice(name, flag string) string {
	has := func(words, word string) bool { return strings.Contains(" "+words+" ", " "+word+" ") }
	for _, f := range foreignFlags {
		if (f.commands == "" || has(f.commands, name)) && has(f.flags, flag) {
			return f.advice
		}
	}
	return ""
}

var serverAddress = regexp.MustCompile(`://|^[^/\\]*:[0-9]+$`)

// rejectServer rejects the NATS flag "-s SERVER", which would otherwise be parsed as --socket.
func rejectServer(c *command.Invocation, socket string) error {
	if !serverAddress.MatchString(socket) {
		return nil
	}
	if _, err := os.Stat(socket); err == nil {
		return nil
	}
	return usage("-s is the path of an agent's socket; %s", foreignFlagAdvice(c.Command.Name, "server"))
}
