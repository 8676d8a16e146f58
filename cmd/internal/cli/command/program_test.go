package command

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/testutil/fuzzing"
)

// sendOptions uses the global --timeout.
type sendOptions struct {
	AgentOptions
	JoinOptions
	topic       string
	headers     []string
	json        bool
	timeout     time.Duration
	timeoutFrom Source
}

func (o *sendOptions) Flags(f *Flags) {
	f.String(&o.topic, "topic", "`TOPIC` of the message").Alias("t").Default("default").Choices("orders", "alerts")
	f.List(&o.headers, "header", "add a `HEADER`").KeepSpace()
	f.JSON(&o.json)
	f.Timeout(&o.timeout).Source(&o.timeoutFrom)
	o.AgentOptions.Flags(f)
	o.JoinOptions.Flags(f)
	f.CompleteArgs(func(ctx context.Context, c *Invocation) []string {
		if ctx.Err() != nil {
			return nil
		}
		return []string{"$(date)", "a b", "a;b", "\x1b[2J", "node-of-" + o.Agent}
	})
}

func (*sendOptions) Run(context.Context, *Invocation) error { return nil }

// listenOptions defines a local --timeout. It also provides the keys of a [[handler]] table.
type listenOptions struct {
	topics      []string
	exec        string
	check       bool
	timeout     time.Duration
	timeoutFrom Source
}

func (o *listenOptions) Flags(f *Flags) {
	f.Config()
	f.List(&o.topics, "topic", "`TOPIC` to listen to")
	f.String(&o.exec, "exec", "run `COMMAND`").Verbatim().Heading("Commands")
	f.Bool(&o.check, "check", "only check").CommandLineOnly()
	f.Duration(&o.timeout, "timeout", "`TIME` for a handler").Default(time.Hour).Source(&o.timeoutFrom)
}

func (*listenOptions) Run(context.Context, *Invocation) error { return nil }

func testProgram() *Program {
	return &Program{
		Summary: "a test",
		Commands: []*Command{
			{Name: "send", Category: "Messages", Args: "NODE [BODY]", MinArgs: 1, MaxArgs: 2, Summary: "send", Examples: "$ parley send", Options: New[sendOptions]},
			{Name: "listen", Category: "Messages", ArgumentFlag: "topic", Summary: "listen", Examples: "$ parley listen", Options: New[listenOptions]},
			CompletionCommand(), ManCommand("v1", "2000-01-01"), HelpCommand(),
		},
		Tables: []Table{{Name: "handler", Keys: func() FlagSet { return new(listenOptions) }}},
	}
}

// testConsole returns a Console with the given NAME=VALUE environment.
func testConsole(env ...string) *Console {
	return &Console{Stdout: new(bytes.Buffer), Stderr: new(bytes.Buffer), LookupEnv: func(name string) (string, bool) {
		for _, pair := range env {
			if value, ok := strings.CutPrefix(pair, name+"="); ok {
				return value, true
			}
		}
		return "", false
	}}
}

func writeConfig(t *testing.T, path, text string) {
	t.Helper()
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
}

// parseWith parses a command line with a configuration file and variables.
func parseWith(t *testing.T, line, config string, env ...string) (*Invocation, Options, error) {
	t.Helper()
	path := filepath.Join(t.TempDir(), "parley.toml")
	writeConfig(t, path, config)
	return testProgram().Parse(testConsole(append(env, "PARLEY_CONFIG="+path)...), strings.Fields("parley "+line))
}

// output runs a command line and returns its standard output.
func output(t *testing.T, line string, env ...string) string {
	t.Helper()
	console := testConsole(env...)
	if err := testProgram().Run(t.Context(), console, strings.Fields("parley "+line)); err != nil {
		t.Fatal(err)
	}
	return fmt.Sprint(console.Stdout)
}

func TestOnlyGlobalFlagsShareSettings(t *testing.T) {
	for _, c := range []struct {
		line, config, env string
		want              time.Duration
		from              Source
	}{
		{"send", "", "", 5 * time.Second, FromDefault},
		{"send", "timeout = 4", "", 4 * time.Second, FromFile},
		{"send", "timeout = 4", "PARLEY_TIMEOUT=3s", 3 * time.Second, FromEnv},
		{"send -T2", "timeout = 4", "PARLEY_TIMEOUT=3s", 2 * time.Second, FromFlag},
		{"send", "[listen]\ntimeout = 4", "PARLEY_LISTEN_TIMEOUT=3s", 5 * time.Second, FromDefault},
		{"listen", "timeout = 4", "PARLEY_TIMEOUT=3s", time.Hour, FromDefault},
		{"listen", "[listen]\ntimeout = 4", "PARLEY_TIMEOUT=3s", 4 * time.Second, FromFile},
		{"listen", "[listen]\ntimeout = 4", "PARLEY_LISTEN_TIMEOUT=3s", 3 * time.Second, FromEnv},
		{"listen --timeout 1h", "", "PARLEY_LISTEN_TIMEOUT=3s", time.Hour, FromFlag},
	} {
		_, options, err := parseWith(t, c.line, c.config, c.env)
		var got time.Duration
		var from Source
		switch o := options.(type) {
		case *sendOptions:
			got, from = o.timeout, o.timeoutFrom
		case *listenOptions:
			got, from = o.timeout, o.timeoutFrom
		}
		if err != nil || got != c.want || from != c.from {
			t.Errorf("%+v: got %v from source %v, error %v", c, got, from, err)
		}
	}
}

func TestWhiteSpaceAndQuotes(t *testing.T) {
	_, options, err := parseWith(t, "listen", "[listen]\ntopic = [' a ', 'b']", `PARLEY_LISTEN_EXEC="x" `, "PARLEY_LISTEN_CHECK=yes")
	want := &listenOptions{topics: []string{"a", "b"}, exec: `"x" `, timeout: time.Hour}
	if err != nil || !reflect.DeepEqual(options, want) {
		t.Errorf("got %+v, %v; want %+v", options, err, want)
	}
	_, options, err = parseWith(t, "send", "[send]\nheader = 'x=v '", `PARLEY_SEND_TOPIC="t" `)
	if o, _ := options.(*sendOptions); err != nil || o.topic != "t" || o.headers[0] != "x=v " {
		t.Errorf("got %+v, %v; want the topic trimmed and the header unchanged", options, err)
	}
}

func TestTables(t *testing.T) {
	c, _, err := parseWith(t, "listen", "timeout = 1\n[[handler]]\nexec = 'a'\ntimeout = 2\n[[handler]]", "PARLEY_LISTEN_EXEC=b")
	if err != nil {
		t.Fatal(err)
	}
	got, err := Tables[listenOptions](c, "handler")
	want := []*listenOptions{{exec: "a", timeout: 2 * time.Second, timeoutFrom: FromFile}, {timeout: time.Hour}}
	if err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, %v; want %+v", got, err, want)
	}
	for config, want := range map[string]string{
		"[handler]":                                  "each handler must begin with the line [[handler]]",
		"[[handler]]\nexce = 'a'":                    `unknown key "handler.exce"; did you mean handler.exec?`,
		"[[handler]]\n[[handler]]\ntopic = 1.10":     "handler[2].topic must be a string",
		"[[handler]]\n[[handler]]\ntimeout = 'soon'": `handler[2].timeout: invalid value "soon"`,
		"['handler[1]']\nexec = 'a'":                 "unknown key",
	} {
		c, _, err := parseWith(t, "listen", config)
		if err == nil {
			_, err = Tables[listenOptions](c, "handler")
		}
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: %v, want %s", config, err, want)
		}
	}
}

func TestReload(t *testing.T) {
	c, _, err := parseWith(t, "listen --topic typed", "[listen]\ntimeout = 1", "PARLEY_LISTEN_EXEC=variable")
	if err != nil {
		t.Fatal(err)
	}
	writeConfig(t, c.ConfigPath, "[listen]\ntopic = 'file'\nexec = 'file'\n[[handler]]")
	var fresh listenOptions
	again, err := c.Reload(&fresh)
	if want := (listenOptions{topics: []string{"typed"}, exec: "variable", timeout: time.Hour}); err != nil || !reflect.DeepEqual(fresh, want) {
		t.Fatalf("got %+v, %v; want %+v", fresh, err, want)
	}
	before, _ := Tables[listenOptions](c, "handler")
	after, _ := Tables[listenOptions](again, "handler")
	if len(before) != 0 || len(after) != 1 {
		t.Errorf("got %d handlers before the reload and %d after it, want 0 and 1", len(before), len(after))
	}
	writeConfig(t, c.ConfigPath, "[listen]\ntimeout = 'soon'")
	if _, err := c.Reload(new(listenOptions)); err == nil {
		t.Error("a bad value was accepted")
	}
}

func TestNumberOfArguments(t *testing.T) {
	for line, want := range map[string]string{
		"send":          "missing argument; usage: parley send NODE [BODY]",
		"send a b c":    "several words in quotes",
		"send json a b": "in quotes); or did you mean --json?",
		"listen orders": "did you mean --topic orders?",
		"listen true":   "--FLAG=false",
	} {
		err := testProgram().Run(t.Context(), testConsole(), strings.Fields("parley "+line))
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v, want %s", line, err, want)
		}
	}
}

type forceOptions struct{ listenOptions }

func (*forceOptions) Flags(f *Flags) { f.Bool(new(bool), "force", "do not ask") }

func TestCheckRequiresDangerousMark(t *testing.T) {
	p := testProgram()
	p.Commands = append(p.Commands, &Command{Name: "zap", Summary: "delete everything", Examples: "$ parley zap", Options: New[forceOptions]})
	const want = "zap must be marked Dangerous\nzap --force must be marked Dangerous"
	if err := p.Check(); err == nil || err.Error() != want {
		t.Errorf("got %v, want %s", err, want)
	}
}

func TestHelpOfACommand(t *testing.T) {
	const want = `parley listen - listen

USAGE:
   parley listen [flags]

EXAMPLES:
   $ parley listen

FLAGS:
   --config FILE   read flag values from the TOML FILE
   --topic TOPIC   TOPIC to listen to
   --check         only check
   --timeout TIME  TIME for a handler (default: 1h0m0s)

COMMANDS:
   --exec COMMAND  run COMMAND

ENVIRONMENT:
   PARLEY_CONFIG, PARLEY_LISTEN_EXEC, PARLEY_LISTEN_TIMEOUT, PARLEY_LISTEN_TOPIC
`
	if got := output(t, "listen -h"); got != want {
		t.Errorf("got\n%s\nwant\n%s", got, want)
	}
}

func TestRoff(t *testing.T) {
	if got, want := roff(".a\n'b\\ --c é"), "\\&.a\n"+`\(aqb\e \-\-c \[u00E9]`; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

func TestCompletion(t *testing.T) {
	for _, c := range []struct{ line, env, want string }{
		{line: "__complete=s", want: "send"},
		{line: "__complete=--t listen", want: "--timeout --topic"},
		{line: "__complete=--topic=o send", want: "--topic=orders"},
		{line: "__complete= send -a x", want: "node-of-x"}, // candidates with shell syntax are omitted
		{line: "__complete= send", env: "PARLEY_AGENT=y", want: "node-of-y"},
		{line: "__complete= send", env: "PARLEY_TIMEOUT=soon", want: ""},
		{line: "__complete= send -t", env: "PARLEY_TIMEOUT=soon", want: "alerts orders"},
	} {
		if got := strings.Join(strings.Fields(output(t, c.line, c.env)), " "); got != c.want {
			t.Errorf("%+v: got %q", c, got)
		}
	}
}

func TestCheckFindsMistakes(t *testing.T) {
	p := testProgram()
	if err := p.Check(); err != nil {
		t.Error(err)
	}
	p.Commands[1].ArgumentFlag = "topik"
	if p.Check() == nil {
		t.Error("an unknown ArgumentFlag passed")
	}
}

func TestJSONEscapesControlCharacters(t *testing.T) {
	var out bytes.Buffer
	console := &Console{Stdout: &out}
	const text = "a\u009b2J\x7f\u202ebc\u2028d é 漢 \U000e0001"
	if err := console.PrintJSON(text); err != nil {
		t.Fatal(err)
	}
	if strings.ContainsFunc(strings.TrimSuffix(out.String(), "\n"), func(r rune) bool { return !strconv.IsPrint(r) }) {
		t.Errorf("output %q contains unprintable characters", out.String())
	}
	var back string
	if err := json.Unmarshal(out.Bytes(), &back); err != nil || back != text {
		t.Errorf("%q became %q: %v", text, back, err)
	}
	if !strings.Contains(out.String(), "é 漢") {
		t.Errorf("printable characters were escaped: %s", out.String())
	}
}

// FuzzConfig checks that reading a configuration file succeeds or returns a usage error, and that memory use is
// linear in the file size.
func FuzzConfig(f *testing.F) {
	fuzzing.Add(f, []byte("agent = \"node1\"\nsend.join = [\"a:1\", \"b\"]\ntimeout = \"4s\"\n[[handler]]\ntopic = 1\n"))
	fuzzing.Add(f, []byte("timeout = 1979-05-27T07:32:00Z\n[[agent]]\nname = 'x'"))
	fuzzing.Add(f, []byte("join = [[1.5, inf], {a = 0xff}]\n\"\\U00110000\" = 1"))
	fuzzing.Add(f, []byte("x = '''a'''' # '\n"+strings.Repeat("a.", 2000)+"a = 1"))
	fuzzing.Add(f, []byte("x = "+strings.Repeat("{a = [", 500)))
	p := testProgram()
	p.prepare()
	dir := f.TempDir()
	f.Fuzz(func(t *testing.T, b []byte) {
		path := filepath.Join(dir, "parley.toml")
		if err := os.WriteFile(path, b, 0o600); err != nil {
			t.Fatal(err)
		}
		var err error
		// Package toml copies the table name for each key, which costs up to 800 bytes per input byte. The file may
		// be decoded twice.
		fuzzing.AllocsWithin(t, 2048*len(b)+128<<10, func() { _, err = p.readConfig(path) })
		if fault, ok := errors.AsType[*api.Fault](err); err != nil && (!ok || fault.Code != api.CodeUsage) {
			t.Errorf("got %T %v, want a usage fault", err, err)
		}
	})
}
