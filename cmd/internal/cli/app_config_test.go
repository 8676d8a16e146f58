package cli

import (
	"encoding/base64"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/cli/command"
)

// setting parses a command line with an environment, and passes the Invocation to check.
func setting(t *testing.T, env map[string]string, check func(*command.Invocation), args ...string) error {
	t.Helper()
	c, _, err := newProgram().Parse(testConsole(env), append([]string{"parley"}, args...))
	if err == nil {
		check(c)
	}
	return err
}

// gossipOptions returns the credentials among the flags of any command.
func gossipOptions(c *command.Invocation) command.GossipOptions {
	return command.GossipOptions{
		Identity: valueOf(c, "identity"), IdentityFrom: c.Settings()["identity"].From,
		KeyFile: valueOf(c, "key-file"), KeyFileFrom: c.Settings()["key-file"].From,
		Key: valueOf(c, "key"), KeyFrom: c.Settings()["key"].From,
		Cluster: valueOf(c, "cluster"),
	}
}

func write(t *testing.T, text string) string {
	path := filepath.Join(t.TempDir(), "parley.toml")
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

func TestFlagOverridesEnvironmentAndFile(t *testing.T) {
	file := write(t, `timeout = "4s"`)
	for _, c := range []struct {
		name string
		env  map[string]string
		args []string
		want time.Duration
		from command.Source
	}{
		{"default", nil, nil, 5 * time.Second, command.FromDefault},
		{"file", nil, []string{"--config", file}, 4 * time.Second, command.FromFile},
		{"file named by the environment", map[string]string{"PARLEY_CONFIG": file}, nil, 4 * time.Second, command.FromFile},
		{"environment", map[string]string{"PARLEY_TIMEOUT": "3s"}, []string{"--config", file}, 3 * time.Second, command.FromEnv},
		{"empty environment", map[string]string{"PARLEY_TIMEOUT": ""}, []string{"--config", file}, 4 * time.Second, command.FromFile},
		{"flag", map[string]string{"PARLEY_TIMEOUT": "3s"}, []string{"--config", file, "--timeout", "2s"}, 2 * time.Second, command.FromFlag},
		{"flag by its letter", map[string]string{"PARLEY_TIMEOUT": "3s"}, []string{"--config", file, "-T", "2s"}, 2 * time.Second, command.FromFlag},
	} {
		err := setting(t, c.env, func(got *command.Invocation) {
			if valueOf(got, "timeout") != c.want.String() || got.Settings()["timeout"].From != c.from {
				t.Errorf("%s: %v from %v, want %v from %v", c.name, valueOf(got, "timeout"), got.Settings()["timeout"].From, c.want, c.from)
			}
		}, append([]string{"send", "n", "x"}, c.args...)...)
		if err != nil {
			t.Errorf("%s: %v", c.name, err)
		}
	}
}

func TestListComesFromOneSource(t *testing.T) {
	file := write(t, `join = ["a:1", "b:2"]`)
	for _, c := range []struct {
		name string
		env  map[string]string
		args []string
		want []string
	}{
		{"none", nil, nil, nil},
		{"file", nil, []string{"--config", file}, []string{"a:1", "b:2"}},
		{"environment", map[string]string{"PARLEY_JOIN": "c:3, d:4,"}, []string{"--config", file}, []string{"c:3", "d:4"}},
		{"flags", map[string]string{"PARLEY_JOIN": "c:3"}, []string{"--config", file, "--join", "e:5", "--join", "f:6"}, []string{"e:5", "f:6"}},
	} {
		err := setting(t, c.env, func(got *command.Invocation) {
			if !slices.Equal(got.Settings()["join"].Values, c.want) {
				t.Errorf("%s: %q, want %q", c.name, got.Settings()["join"].Values, c.want)
			}
		}, append([]string{"agent"}, c.args...)...)
		if err != nil {
			t.Errorf("%s: %v", c.name, err)
		}
	}
}

func TestAgentSettingsDoNotApplyToOtherCommands(t *testing.T) {
	env := map[string]string{
		"PARLEY_NAME": "node1", "PARLEY_JOIN": "seed:7946", "PARLEY_TAG": "role=web",
		"PARLEY_SEND_TOPIC": "orders", "PARLEY_MEMBERS_STATUS": "alive,left",
	}
	file := write(t, "name = \"node1\"\njoin = [\"seed\"]\ntag = [\"role=db\"]\n[members]\njson = true\n[ping]\ncount = 5\ninterval = \"1m\"\n")
	// A global flag is not valid in a command's table.
	if err := setting(t, nil, func(*command.Invocation) {}, "members", "--config", file); err == nil || !strings.Contains(err.Error(), `"members.json"`) {
		t.Errorf("a global flag in a command's table: got %v, want an error", err)
	}
	file = write(t, "name = \"node1\"\njoin = [\"seed\"]\ntag = [\"role=db\"]\njson = true\n[ping]\ncount = 5\ninterval = \"1m\"\n")
	if err := setting(t, env, func(c *command.Invocation) {
		if valueOf(c, "name") != "" || len(c.Settings()["tag"].Values) > 0 || len(c.Settings()["join"].Values) > 0 {
			t.Error("members inherited the agent's name, tags or seeds")
		}
		if !slices.Equal(c.Settings()["status"].Values, []string{"alive", "left"}) || valueOf(c, "json") != "true" {
			t.Errorf("got status %q and json %v, want alive, left and true", c.Settings()["status"].Values, valueOf(c, "json"))
		}
	}, "members", "--config", file); err != nil {
		t.Error(err)
	}
	if err := setting(t, env, func(c *command.Invocation) {
		if valueOf(c, "topic") != "orders" || len(c.Settings()["join"].Values) > 0 {
			t.Errorf("got topic %q and join %q, want orders and none", valueOf(c, "topic"), c.Settings()["join"].Values)
		}
	}, "send", "n", "x"); err != nil {
		t.Error(err)
	}
	if err := setting(t, env, func(c *command.Invocation) {
		if valueOf(c, "count") != "5" || valueOf(c, "interval") != "1m0s" {
			t.Errorf("got count %s and interval %v, want 5 and 1m0s", valueOf(c, "count"), valueOf(c, "interval"))
		}
	}, "ping", "n", "--config", file); err != nil {
		t.Error(err)
	}
	if err := setting(t, env, func(c *command.Invocation) {
		if valueOf(c, "name") != "node1" || !slices.Equal(c.Settings()["tag"].Values, []string{"role=web"}) {
			t.Errorf("got name %q and tag %q, want node1 and role=web", valueOf(c, "name"), c.Settings()["tag"].Values)
		}
	}, "agent", "--config", file); err != nil {
		t.Error(err)
	}
}

func TestBadConfiguration(t *testing.T) {
	for _, c := range []struct {
		name, file string
		env        map[string]string
		want       []string
	}{
		{"unknown key", `nmae = "x"`, nil, []string{`"nmae"`, "did you mean name?"}},
		{"unknown table", "[sned]\ntopic = \"x\"", nil, []string{`"sned.topic"`}},
		{"another verb's flag at the top", `topic = "x"`, nil, []string{`"topic"`}},
		{"no TOML", `name = `, nil, []string{"configuration file"}},
		{"bad value", `timeout = "soon"`, nil, []string{"timeout", `"soon"`, "use a duration such as 5s"}},
		{"list for one value", `timeout = ["1s", "2s"]`, nil, []string{"timeout", "one value"}},
		{"bad type", `timeout = 2020-01-01`, nil, []string{"timeout"}},
		{"bad list", `join = [["a"]]`, nil, []string{"join"}},
		{"config in the file", `config = "x"`, nil, []string{`"config"`}},
		{"bad environment", "", map[string]string{"PARLEY_TIMEOUT": "soon"}, []string{"PARLEY_TIMEOUT", `"soon"`}},
	} {
		err := setting(t, c.env, func(*command.Invocation) { t.Errorf("%s: the configuration was accepted", c.name) }, "send", "n", "x", "--config", write(t, c.file))
		for _, want := range c.want {
			if err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("%s: %v, want %s in it", c.name, err, want)
			}
		}
	}
	if err := setting(t, nil, func(*command.Invocation) {}, "send", "n", "x", "--config", "/does/not/exist"); err == nil {
		t.Error("a missing file was accepted")
	}
}

func TestGossipKeySources(t *testing.T) {
	good := base64.StdEncoding.EncodeToString(make([]byte, 32))
	other := base64.StdEncoding.EncodeToString(make([]byte, 16))
	file := func(s string) string {
		path := filepath.Join(t.TempDir(), "key")
		if err := os.WriteFile(path, []byte(s), 0o600); err != nil {
			t.Fatal(err)
		}
		return path
	}
	for _, c := range []struct {
		name string
		env  map[string]string
		args []string
		size int
		err  string
	}{
		{"none", nil, nil, 0, ""},
		{"file", nil, []string{"--key-file", file(good + "\n")}, 32, ""},
		{"file from Notepad", nil, []string{"--key-file", file("\ufeff# prod\r\n\"" + good + "\"\r\n")}, 32, ""},
		{"UTF-16", nil, []string{"--key-file", file("\xff\xfeA\x00")}, 0, "UTF-16"},
		{"environment", map[string]string{"PARLEY_KEY": good}, nil, 32, ""},
		{"flag beats environment", map[string]string{"PARLEY_KEY": good}, []string{"--key-file", file(other)}, 16, ""},
		{"both variables", map[string]string{"PARLEY_KEY": good, "PARLEY_KEY_FILE": file(other)}, nil, 0, "use only one of them"},
		{"no base64", map[string]string{"PARLEY_KEY": "s3cr3t!!"}, nil, 0, "not base64"},
		{"short", map[string]string{"PARLEY_KEY": "c2hvcnQ="}, nil, 0, "5 bytes"},
		{"empty file", nil, []string{"--key-file", file("\n")}, 0, "empty"},
		{"no file", nil, []string{"--key-file", "/does/not/exist"}, 0, "keygen"},
	} {
		err := setting(t, c.env, func(got *command.Invocation) {
			key, err := gossipKey(got, gossipOptions(got))
			switch {
			case c.err == "" && (err != nil || len(key) != c.size):
				t.Errorf("%s: got %d bytes, %v; want %d", c.name, len(key), err, c.size)
			case c.err != "" && (err == nil || !strings.Contains(err.Error(), c.err)):
				t.Errorf("%s: %v, want %s", c.name, err, c.err)
			case err != nil && (strings.Contains(err.Error(), "s3cr3t") || strings.Contains(err.Error(), good)):
				t.Errorf("%s: the key is in the error: %v", c.name, err)
			}
		}, append([]string{"agent"}, c.args...)...)
		if err != nil {
			t.Errorf("%s: %v", c.name, err)
		}
	}
}

func TestCleanName(t *testing.T) {
	for in, want := range map[string]string{
		"web-1": "web-1", "web-1.example.org.": "web-1.example.org", "Jürgens PC": "J-rgens-PC", "_x": "x", "-": "", "": "",
		strings.Repeat("a", 80): strings.Repeat("a", 63),
	} {
		if got := cleanName(in); got != want {
			t.Errorf("cleanName(%q) = %q, want %q", in, got, want)
		}
	}
}
