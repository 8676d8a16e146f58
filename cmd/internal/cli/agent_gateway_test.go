package cli

import (
	"os"
	"reflect"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/cmd/internal/agent"
)

func TestTokenMayHaveQuotesAndLineEndings(t *testing.T) {
	const token = "0123456789abcdef"
	want, _, _ := parseTokens(agent.EnvToken, token)
	for _, text := range []string{token, token + "\n", "\uFEFF" + token + "\r\n", ` "` + token + "\"\r", "'" + token + "'"} {
		if got, _, err := parseTokens(agent.EnvToken, text); err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("%q: got %v, %v; want the token", text, got, err)
		}
	}
	for _, text := range []string{"\n", `""`, token + "\n" + token} {
		if _, _, err := parseTokens(agent.EnvToken, text); err == nil || !strings.Contains(err.Error(), agent.EnvToken) || strings.Contains(err.Error(), token) {
			t.Errorf("%q: got %v, want an error that names the variable and hides the token", text, err)
		}
	}
}

func TestSecuredAgentRefusesACleartextGateway(t *testing.T) {
	t.Chdir(t.TempDir())
	t.Setenv("PARLEY_SOCKET_DIR", "sockets")
	t.Setenv(agent.EnvToken, string(newKey()))
	makeIdentities(t)
	invitation, _, _ := runMain(t, "ca", "invite", "--ca", "first", "--seed", "127.0.0.1:1", "--agent", "absent", "db1")
	for _, line := range []string{
		"agent --check --identity issued",
		"agent --check --identity founded/identity",
		"init web --setup --ca new --data-dir new",
		"agent --setup --data-dir new --join " + invitation,
	} {
		args := append(strings.Fields(line), "--bind", "127.0.0.1:0", "--http", "0.0.0.0:0")
		if _, stderr, code := runMain(t, args...); code != 1 || !strings.Contains(stderr, "--http-behind-proxy") {
			t.Errorf("%.40s: exit code %d, %s; want a refusal that names the flag", line, code, stderr)
		}
		if _, err := os.Stat("new"); err == nil {
			t.Fatalf("%.40s created files before it refused", line)
		}
		for _, fix := range []string{"--http-behind-proxy", "--http=127.0.0.1:0"} {
			if _, stderr, code := runMain(t, append(args, "--check", fix)...); code != 0 {
				t.Errorf("%.40s with %s: exit code %d, %s", line, fix, code, stderr)
			}
		}
	}
}
