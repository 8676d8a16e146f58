package cli

import (
	"bytes"
	"errors"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/cmd/internal/cli/command"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/testutil/fuzzing"
)

func testConsole(env map[string]string) *command.Console {
	return &command.Console{
		Stdin: strings.NewReader(""), Stdout: &bytes.Buffer{}, Stderr: &bytes.Buffer{},
		LookupEnv: func(name string) (string, bool) {
			value, ok := env[name]
			return value, ok
		},
	}
}

// parsed returns a command line in normal form: the command, its flags sorted by name, "--" and the arguments.
func parsed(args ...string) ([]string, error) {
	c, _, err := newProgram().Parse(testConsole(nil), append([]string{"parley"}, args...))
	if err != nil {
		return nil, err
	}
	line := strings.Fields(c.Command.Path())
	for _, name := range slices.Sorted(maps.Keys(c.Settings())) {
		setting := c.Settings()[name]
		if !setting.From.Given() {
			continue
		}
		for _, value := range setting.Values {
			line = append(line, strings.TrimSuffix("--"+name+"="+value, "=true"))
		}
	}
	return slices.Concat(line, []string{"--"}, c.Args), nil
}

// allCommands returns each command, followed by its subcommands.
func allCommands(t *testing.T) (all []*command.Command) {
	p := newProgram()
	if err := p.Check(); err != nil {
		t.Fatal(err)
	}
	for _, c := range p.Commands {
		all = append(append(all, c), c.Subcommands...)
	}
	return all
}

func TestFlagsAndArgumentsMayComeInAnyOrder(t *testing.T) {
	for _, c := range []struct{ in, want string }{
		{"", "help --"},
		{"-h", "help --"},
		{"--help", "help --"},
		{"--version", "version --"},
		{"-v", "version --"},
		{"members -ja node1", "members --agent=node1 --json --"},
		{"ca init --ca x", "ca init --dir=x --"},
		{"ca issue --dir x n", "ca issue --ca=x -- n"},
		{"help send", "help -- send"},
		{"send -h", "help -- send"},
		{"send node2 x --help", "help -- send"},
		{"tags set --help", "help -- tags set"},

		{"members", "members --"},
		{"send node2 hello", "send -- node2 hello"},
		{"send node2 hello --timeout 3s", "send --timeout=3s -- node2 hello"},
		{"send --timeout 3s node2 hello", "send --timeout=3s -- node2 hello"},
		{"send node2 --timeout=3s hello -w", "send --timeout=3s --wait -- node2 hello"},
		{"send -T 3s node2 -t orders hello", "send --timeout=3s --topic=orders -- node2 hello"},
		{"send -timeout 3s node2 hello", "send --timeout=3s -- node2 hello"},
		{"--agent node1 send node2 hello", "send --agent=node1 -- node2 hello"},
		{"-a node1 members --json", "members --agent=node1 --json --"},
		{"--json members", "members --json --"},
		{"ping node2 -c3 -i0.2s", "ping --count=3 --interval=200ms -- node2"},
		{"listen --topic a -t b --topic=c", "listen --topic=a --topic=b --topic=c --"},
		{"listen --exec tr", "listen --exec=tr --"},

		// Arguments that start with "-" but are not flags.
		{"send node2 -- -x", "send -- node2 -x"},
		{"send node2 -- --timeout", "send -- node2 --timeout"},
		{"send --json node2 -- -- x", "send --json -- node2 -- x"},
		{"send node2 -", "send -- node2 -"},
		{"send node2 -5", "send -- node2 -5"},
		{"send node2 -0.5", "send -- node2 -0.5"},
		{"send node2 --topic -x hello", "send --topic=-x -- node2 hello"},

		{"tags set a=b --json c=d", "tags set --json -- a=b c=d"},
		{"tags --agent n1 delete a", "tags delete --agent=n1 -- a"},
		{"tags", "tags --"},
		{"h send", "help -- send"},
	} {
		got, err := parsed(strings.Fields(c.in)...)
		if err != nil {
			t.Errorf("%q: %v", c.in, err)
			continue
		}
		if want := strings.Fields(c.want); !slices.Equal(got, want) {
			t.Errorf("%q became %q, want %q", c.in, got, want)
		}
	}
}

func TestEmptyArgumentIsKept(t *testing.T) {
	got, err := parsed("send", "node2", "", "--topic", "")
	if want := []string{"send", "--topic=", "--", "node2", ""}; err != nil || !slices.Equal(got, want) {
		t.Errorf("got %q, %v; want %q", got, err, want)
	}
}

func TestInvalidCommandLineIsExplained(t *testing.T) {
	for _, c := range []struct{ in, want string }{
		{"sned node2 x", "did you mean send?"},
		{"xyzzy", `unknown command "xyzzy"; "parley help" lists them`},
		{"send node2 x --timout 3s", `unknown flag "--timout"; did you mean --timeout?`},
		{"ca policy --dry-run", `unknown flag "--dry-run"; see "parley help ca policy"`},
		{"send node2 -x", `begins with "-" after "--"`},
		{"send node2 x --timeout", "the flag --timeout requires a value"},
		{"tags sett a=b", "did you mean set?"},
		{"--agent n1", "missing command;"},
		{"--nonsense send", `unknown flag "--nonsense"`},
		{"members --reliable", `unknown flag "--reliable"`},
	} {
		_, err := parsed(strings.Fields(c.in)...)
		if err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%q: %v, want %s", c.in, err, c.want)
		}
	}
}

func TestCommandDeclarationsAreValid(t *testing.T) {
	if err := newProgram().Check(); err != nil {
		t.Error(err)
	}
}

func TestCompletionRequestNeverRunsTheCommand(t *testing.T) {
	t.Setenv("XDG_RUNTIME_DIR", t.TempDir())
	t.Setenv("PARLEY_SOCKET_DIR", t.TempDir()) // no agent here
	for _, c := range newProgram().Commands {
		for _, words := range [][]string{{}, {"-"}, {"--"}, {"--", ""}, {"x", "--"}, {"--", "x"}, {"x", "--", "y"}} {
			args := append([]string{"parley", "__complete=", c.Name}, words...)
			var out, errOut bytes.Buffer
			code := Run(t.Context(), args, Streams{Stdin: strings.NewReader(""), Stdout: &out, Stderr: &errOut})
			if code != 0 || errOut.Len() > 0 {
				t.Errorf("%q: exit code %d, %q, %q", args[1:], code, out.String(), errOut.String())
			}
		}
	}
}

// FuzzArrange checks that any command line is either parsed or a usage error.
func FuzzArrange(f *testing.F) {
	fuzzing.Add(f, "send -ja node1 node2 -T5 --join=a,b --wait=yes -- -x")
	fuzzing.Add(f, "--json sp --- -= -Dx")
	fuzzing.Add(f, "-k tags -- set")
	fuzzing.Add(f, "agent --retry-join file:x --join a,parley1+AAAA,file:1")
	p := newProgram()
	f.Fuzz(func(t *testing.T, line string) {
		if strings.Contains(line, "config") || strings.Contains(line, "context") {
			t.Skip("would read a file")
		}
		_, _, err := p.Parse(testConsole(nil), strings.Split("parley "+line, " "))
		if fault, ok := errors.AsType[*api.Fault](err); err != nil && (!ok || fault.Code != api.CodeUsage) {
			t.Errorf("got %T %v, want a usage error", err, err)
		}
	})
}
