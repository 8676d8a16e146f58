package cli

import (
	"io"
	"strings"
	"testing"
)

func TestCommandsOfNATSGetAdvice(t *testing.T) {
	for command, advice := range map[string]string{
		"sub orders.>":                    `use "orders.*"`,
		"sub >":                           `use "*"`,
		"sub a b --queue q":               "a separate subscribe for each",
		"sub app.go doc.go":               "quote the pattern",
		"sub a --last":                    "publish --keep",
		"sub a --durable d":               "send --outbox",
		"sub a --parallel 2":              "requires a group",
		"sub a --queue x --queue y":       "one group",
		"pub a.* x":                       "a single topic",
		"pub a x --count 3":               "seq 10",
		"pub a x --reply b":               "parley request",
		"pub a x --server localhost":      "--join",
		"pub -s nats://localhost a x":     "--join",
		"pub -s localhost:4222 a x":       "--join",
		"--server localhost pub a x":      "--join",
		"sub a --server localhost":        "parley agent --join",
		"sub a --wait 5s":                 "timeout 5s",
		"sub a --headers-only":            "--json",
		"pub a --force-stdin":             `"-"`,
		"pub a x -q":                      "--json",
		"pub a --send-on newline":         "--lines",
		"pub a x --queue g":               "subscribe --group",
		"sub a --timeout 5s":              "timeout 5s",
		"sub a --ignore-subject b":        "--json",
		"req a x":                         "request --topic SUBJECT",
		"request a x --replies 3":         "use --all",
		"query uptime":                    "request --all",
		"request -s nats://localhost a x": "--join",
		"listen --queue q":                "--group",
		"kv put a x":                      "parley map",
		"reply a x":                       "listen --exec",
	} {
		var out strings.Builder
		code := Run(t.Context(), strings.Fields("parley "+command), Streams{Stdin: strings.NewReader(""), Stdout: io.Discard, Stderr: &out})
		if code != 1 || !strings.Contains(out.String(), advice) {
			t.Errorf("%s: exit %d, %s; want %s", command, code, &out, advice)
		}
	}
}
