package cli

import (
	"bytes"
	"encoding/json"
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/cmd/internal/cli/command"
	"github.com/parley-mesh/parley/internal/control/api"
)

// environment parses NAME=VALUE pairs that are separated by semicolons.
func environment(pairs string) map[string]string {
	env := make(map[string]string)
	for pair := range strings.SplitSeq(pairs, ";") {
		name, value, _ := strings.Cut(pair, "=")
		env[name] = value
	}
	return env
}

// valueOf formats the value of a flag of any type.
func valueOf(c *command.Invocation, flag string) string {
	return strings.Join(c.Settings()[flag].Values, "|")
}

// runMain runs the program in this process.
func runMain(t *testing.T, args ...string) (stdout, stderr string, code int) {
	var out, errOut bytes.Buffer
	code = Run(t.Context(), append([]string{"parley"}, args...), Streams{Stdin: strings.NewReader(""), Stdout: &out, Stderr: &errOut})
	return out.String(), errOut.String(), code
}

func TestCommonSpellingsOfValuesAreAccepted(t *testing.T) {
	for _, c := range []struct{ args, env, file, flag, want string }{
		{args: "send --timeout 5", flag: "timeout", want: "5s"},
		{args: "ping -i0.2", flag: "interval", want: "200ms"},
		{args: "send --ttl 7d", flag: "ttl", want: "168h0m0s"},
		{args: "send", env: "PARLEY_TIMEOUT=7", flag: "timeout", want: "7s"},
		{args: "send", file: "timeout = 1.50", flag: "timeout", want: "1.5s"},
		{args: "ping --count 010", flag: "count", want: "10"},
		{args: "agent", env: "PARLEY_INSECURE=yes", flag: "insecure", want: "true"},
		{args: "agent --insecure=Off", flag: "insecure", want: "false"},
		{args: "agent", file: "plain = false", flag: "plain", want: "off"},
		{args: "agent --join a:1,b:2", flag: "join", want: "a:1|b:2"},
		{args: "agent", file: `retry_join = "a:1 b:2, c"`, flag: "retry-join", want: "a:1|b:2|c"},
		{args: "agent --tag a=1,2", flag: "tag", want: "a=1,2"},
		{args: "agent", env: `PARLEY_CLUSTER="prod"`, flag: "cluster", want: "prod"},
		{args: "agent", env: "PARLEY_BIND='127.0.0.1:1'\r\n", flag: "bind", want: "127.0.0.1:1"},
		{args: "sp", env: "PARLEY_SP_DATA=\"text\"\n", flag: "data", want: "\"text\"\n"},
		{args: "agent", file: "\ufeff[agent]\r\nname = 'a'\r\n", flag: "name", want: "a"},
		{args: "agent", file: "name = 17 # 17.0", flag: "name", want: "17"},
		{args: "agent", file: "name = 1.5\ncluster = '1.50'", flag: "name", want: "1.5"},
		{args: "agent", file: "rep-port = 7_000", flag: "rep-port", want: "7000"},
		{args: "sp", file: "[sp]\ninterval = 0.50", flag: "interval", want: "0.5"},
	} {
		var got string
		err := setting(t, environment(c.env), func(call *command.Invocation) { got = valueOf(call, c.flag) }, append(strings.Fields(c.args), "--config", write(t, c.file))...)
		if err != nil || got != c.want {
			t.Errorf("%+v: got %q, %v", c, got, err)
		}
	}
}

func TestRejectedValuesGetAdvice(t *testing.T) {
	for _, c := range []struct{ args, env, file, want string }{
		{args: "agent", file: "name = 1.10", want: "in quotes"},
		{args: "agent", file: "name = 4e2", want: "in quotes"},
		{args: "agent", file: "name = 0x10", want: "in quotes"},
		{args: "agent", file: "name = 1_000", want: "in quotes"},
		{args: "agent", file: "name = 2026-01-01", want: "a quoted string"},
		{args: "agent", file: "name = node1", want: "in quotes"},
		{args: "agent", file: "key = secretsecret=", want: "in quotes"},
		{args: "send", file: "cluster = 1.0", want: "in quotes"},
		{args: "listen", file: "[listen]\ntopic = [1.1, 1.10]", want: "in quotes"},
		{args: "agent", file: "name = 'a'\n[agent]\nname = 'b'", want: "twice"},
		{args: "agent", file: "[ping]\nname = 'a'", want: "before the first table"},
		{args: "agent", env: "PARLEY_INSECURE=maybe", want: "true or false"},
		{args: "agent", env: "PARLEY_REP_PORT=http", want: "whole number"},
		{args: "agent", file: "name =\u00a0'a'", want: "no-break space"},
		{args: "agent", file: "tag = 'a=1'\r\ntag = 'b=2'", want: "as a list"},
		{args: "agent", file: "name = 'a'\rbind = 'b'", want: "LF or CRLF"},
		{args: "agent", file: "name = 'a'\n# caf\xe9\n", want: "as UTF-8"},
		{args: "agent", file: `data-dir = "C:\Users"`, want: "single quotes"},
		{args: "agent", file: "join = 'a'\njoin = 'b'", want: "a list"},
		{args: "agent --cluster büro", want: `"büro" for --cluster`},
		{args: "send --timeout soon", want: "use a duration such as 5s"},
		{args: "cp -r dir node2:", want: "-r is short for --retry"},
		{args: "members --join tcp://127.0.0.1:1", want: "scheme"},
		{args: "agent --join ,", want: "--join"},
		{args: "agent --advertise --join 127.0.0.1", want: "--advertise requires a value"},
		{args: "ca init --out x", want: `"parley ca issue" accepts it`},
		{args: "send --idempotency-key=", want: "--idempotency-key is empty"},
		{args: "send", env: "PARLEY_SEND_IDEMPOTENCY_KEY=", want: "--idempotency-key is empty"},
		{args: "send", file: "[send]\nidempotency-key = ''", want: "--idempotency-key is empty"},
		{args: "request", env: "PARLEY_REQUEST_OWNER=", want: "--owner is empty"},
		{args: "send", env: "PARLEY_SEND_TTL=", want: "--ttl is empty"},
		{args: "send --file=", want: "--file is empty"},
		{args: "listen --exec=", want: "--exec is empty"},
		{args: "subscribe --worker=", want: "--worker is empty"},
		{args: "members --forget --name=", want: "--name is empty"},
		{args: "reply orders", want: "parley listen"},
	} {
		err := setting(t, environment(c.env), func(*command.Invocation) {}, append(strings.Fields(c.args), "--config", write(t, c.file))...)
		if err == nil || !strings.Contains(err.Error(), c.want) || strings.Contains(err.Error(), "secret") {
			t.Errorf("%+v: got %v", c, err)
		}
	}
	for verb, want := range map[string]string{"agent": "--name node9", "leave": "--agent node9", "listen": "--topic node9"} {
		if _, said, code := runMain(t, verb, "node9"); code != 1 || !strings.Contains(said, want) {
			t.Errorf("%s node9: got exit code %d and %s, want 1 and %s", verb, code, said, want)
		}
	}
}

func TestKubernetesServiceLinksAreIgnored(t *testing.T) {
	for _, flag := range []string{"rep-port", "pull-port", "plain-rep-port", "plain-pull-port"} {
		variable := "PARLEY_" + strings.ToUpper(strings.ReplaceAll(flag, "-", "_"))
		err := setting(t, environment(variable+"=tcp://127.0.0.1:5555"), func(c *command.Invocation) {
			if said := fmt.Sprint(c.Stderr); valueOf(c, flag) != "7000" || !strings.Contains(said, variable) || !json.Valid([]byte(said)) {
				t.Errorf("--%s is %s, and the log has %q", flag, valueOf(c, flag), said)
			}
		}, "agent", "--log-format", "json", "--config", write(t, flag+" = 7000"))
		if err != nil {
			t.Error(err)
		}
	}
}

func TestFileDashIsStandardInput(t *testing.T) {
	var said strings.Builder
	tooLarge := strings.NewReader(strings.Repeat("x", api.MaxMessage+1))
	Run(t.Context(), strings.Fields("parley send node2 --file -"), Streams{Stdin: tooLarge, Stdout: &said, Stderr: &said})
	if !strings.Contains(said.String(), "the body from standard input") {
		t.Errorf("got %q, want an error about the body from standard input", said.String())
	}
}

func TestVersionIgnoresBadConfiguration(t *testing.T) {
	if _, said, code := runMain(t, "version", "--config", write(t, "future = 1")); code != 0 {
		t.Errorf("version failed: %s", said)
	}
}

func TestFailureAsJSON(t *testing.T) {
	socket := filepath.Join("nowhere", "agent.sock")
	for args, want := range map[string]api.Code{
		"send --json node2 x --socket " + socket: api.CodeUnreachable,
		"members -j --socket " + socket:          api.CodeUnreachable,
		"send --json":                            api.CodeUsage,
		"send --nonsense --json":                 api.CodeUsage,
	} {
		out, said, code := runMain(t, strings.Fields(args)...)
		var f api.Fault
		if err := json.Unmarshal([]byte(out), &struct{ Error *api.Fault }{&f}); err != nil || f.Code != want || f.Exit != code || !strings.Contains(said, f.Message) {
			t.Errorf("%s: exit code %d, output %q, error %q", args, code, out, said)
		}
	}
}

func TestOutputEscapesEverything(t *testing.T) {
	p := &command.Invocation{Console: testConsole(nil)}
	printTable(p, [][]cell{{{"\x1b[2J", bold}, {"a\nb", plain}, {"c", plain}}, {{"d", bold}, {"", plain}, {"e", plain}}})
	p.Notice("from %s", "\x1b[2J")
	want := `\x1b[2J  a\nb  c
d              e
from \x1b[2J
`
	if got := fmt.Sprint(p.Stdout) + fmt.Sprint(p.Stderr); got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
