package cli

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/cmd/internal/cli/command"
)

// withContexts saves the contexts prod and here in a new configuration directory,
// which is also the working directory.
func withContexts(t *testing.T) (dir string) {
	dir = t.TempDir()
	t.Chdir(dir)
	t.Setenv("XDG_CONFIG_HOME", dir)
	t.Setenv("PARLEY_SOCKET_DIR", filepath.Join(dir, "sockets"))
	t.Setenv("PARLEY_PROFILE", "wan") // must not be saved
	for _, args := range []string{
		"keygen --out key", "context add prod --join 127.0.0.1:1,127.0.0.1:2 --cluster 1.10 --key-file key --insecure", "context add here -a node1",
	} {
		if _, said, code := runMain(t, strings.Fields(args)...); code != 0 {
			t.Fatalf("%s: %s", args, said)
		}
	}
	return dir
}

func TestContextPrecedence(t *testing.T) {
	dir := withContexts(t)
	for _, c := range []struct{ args, env, file, want string }{
		{args: "send --context prod", want: "join=127.0.0.1:1|127.0.0.1:2;cluster=1.10;profile=lan;key-file=" + filepath.Join(dir, "key")},
		{args: "send", env: "PARLEY_CONTEXT=prod", file: "cluster = 'dev'\nagent = 'x'", want: "cluster=1.10;agent="},
		{args: "send", file: "context = 'here'", want: "agent=node1"},
		{args: "send --context prod", env: "PARLEY_CLUSTER=dev;PARLEY_IDENTITY=bob;PARLEY_SOCKET=s", want: "cluster=1.10;identity=;socket="},
		{args: "send --context here", env: "PARLEY_SEND_JOIN=a", want: "agent=node1;join="},
		{args: "send --context prod --join a", want: "join=a;cluster=1.10"},
		{args: "send -a node2", env: "PARLEY_CONTEXT=prod", want: "agent=node2;join=;cluster="},
		{args: "send --join a", env: "PARLEY_CONTEXT=prod", want: "join=a;key-file="},
		{args: "send --context=", env: "PARLEY_CONTEXT=prod", want: "join="},
		{args: "agent", env: "PARLEY_CONTEXT=prod", want: "join=;cluster="},
		{args: "sp --context prod", want: "cluster=1.10;insecure=false"}, // TLS verification stays on
	} {
		err := setting(t, environment(c.env), func(got *command.Invocation) {
			for flag, want := range environment(c.want) {
				if v := valueOf(got, flag); v != want {
					t.Errorf("%+v: --%s is %q, want %q", c, flag, v, want)
				}
			}
			if m, err := openMembership(t.Context(), got, gossipOptions(got), nil, cluster.Config{}); err != nil || m.insecure != (m.cluster == "1.10") {
				t.Errorf("%+v: insecure is %v, %v", c, m.insecure, err)
			}
		}, append(strings.Fields(c.args), "--config", write(t, c.file))...)
		if err != nil {
			t.Errorf("%+v: %v", c, err)
		}
	}
}

func TestContextCommands(t *testing.T) {
	dir := withContexts(t)
	t.Setenv("PARLEY_CONTEXT", "prod")
	if err := os.WriteFile(filepath.Join(dir, "parley", "contexts", "broken.toml"), []byte("jion = 'a'"), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		args string
		code int
		want string
	}{
		{"context ls", 1, "did you mean join?"},
		{"context rm broken", 0, "removed"},
		{"context ls", 0, "prod *"},
		{"context show --json", 0, `"cluster":"1.10"`},
		{"context show prdo", 1, "did you mean prod?"},
		{"leave", 1, "needs a local agent"}, // and must not stop one of another cluster
		{"members --context prod -a node1", 1, "use only one of them"},
		{"context add prod -a node2", 1, "--force"},
		{"context add prod -a node2 --force", 0, "saved"},
		{"context show prod", 0, "node2"},
		{"context add x", 1, "exactly one of"},
		{"context add x --socket https://agent.example", 1, "only a local agent"},
		{"context add x -a node1 --cluster c", 1, "only with --join"},
		{"context add x --join a --identity nowhere", 8, "parley ca issue"},
		{"context add x --join a --profile fast", 1, "lan, wan or local"},
		{"context rm ../x", 1, "not a valid context name"},
		{"context rm x", 1, "no context"},
	} {
		if out, said, code := runMain(t, strings.Fields(c.args)...); code != c.code || !strings.Contains(out+said, c.want) {
			t.Errorf("%+v: exit code %d, %s%s", c, code, out, said)
		}
	}
}

func TestCompletionWithoutCluster(t *testing.T) {
	withContexts(t)
	for line, want := range map[string]string{
		"cont":               "context",
		"context ":           "add ls rm show",
		"context rm ":        "here prod",
		"--context ":         "here prod",
		"send --context=p":   "--context=prod",
		"send node2 --key":   "--key --key-file",
		"send --file ":       "",
		"ca init --d":        "--days --dir",
		"agent --profile l":  "lan local",
		"help ca i":          "init invite issue issuer",
		"send node2 -- --to": "",
	} {
		i := strings.LastIndex(line, " ") + 1
		out, said, _ := runMain(t, append([]string{"__complete=" + line[i:]}, strings.Fields(line[:i])...)...)
		if got := strings.Join(strings.Fields(out+said), " "); got != want {
			t.Errorf("%q is completed with %q, want %q", line, got, want)
		}
	}
}
