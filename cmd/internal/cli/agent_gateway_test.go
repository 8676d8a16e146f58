package cli

import (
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
