package cli

import (
	"strings"
	"testing"

	"github.com/parley-mesh/parley/cmd/internal/cli/command"
)

func TestSecretsAreNotAcceptedAsArguments(t *testing.T) {
	t.Chdir(t.TempDir())
	t.Setenv("PARLEY_SOCKET_DIR", "sockets")
	makeIdentities(t)
	invite := func(name string) string {
		stdout, stderr, _ := runMain(t, "ca", "invite", "--ca", "first", "--seed", "127.0.0.1:1", "--agent", "absent", name)
		if stdout == "" {
			t.Fatalf("no invitation for %s: %s", name, stderr)
		}
		return strings.TrimSpace(stdout)
	}
	reusable, key := invite("worker-*"), strings.TrimSpace(string(newKey()))
	const proxy = "bob:hunter2@127.0.0.1:3128"
	for _, c := range []struct{ args, secret, variable string }{
		{"agent --join", reusable, "PARLEY_JOIN"},
		{"agent --join", "127.0.0.1:1," + reusable, "PARLEY_JOIN"},
		{"agent --retry-join", reusable, "PARLEY_RETRY_JOIN"},
		{"context add prod --join", reusable, "PARLEY_JOIN"},
		{"agent --key", key, "PARLEY_KEY"},
		{"members --key", key, "PARLEY_KEY"},
		{"init host --proxy", proxy, "PARLEY_PROXY"},
		{"context add prod --proxy", proxy, "PARLEY_PROXY"},
	} {
		args, ignore := strings.Fields(c.args), func(*command.Invocation) {}
		err := setting(t, nil, ignore, append(args, c.secret)...)
		if err == nil || !strings.Contains(err.Error(), "set "+c.variable) || strings.Contains(err.Error(), c.secret) {
			t.Errorf("%s: got %v, want advice to set %s, without the secret", c.args, err, c.variable)
		}
		if err := setting(t, map[string]string{c.variable: c.secret}, ignore, args[:len(args)-1]...); err != nil {
			t.Errorf("%s from %s: %v", c.args, c.variable, err)
		}
	}
	for _, args := range [][]string{
		{"agent", "--join", invite("db1")}, {"agent", "--proxy", "127.0.0.1:3128"}, {"agent", "--key="}, {"sp", "pull", "--key", "tls.key"},
	} {
		if err := setting(t, nil, func(*command.Invocation) {}, args...); err != nil {
			t.Errorf("%v: %v", args[:2], err)
		}
	}
}
