package cli

import (
	"strings"
	"testing"
)

func TestTokenAsToolsWriteIt(t *testing.T) {
	const token = "0123456789abcdef"
	for _, text := range []string{token, token + "\n", "\uFEFF" + token + "\r\n", ` "` + token + "\"\r", "'" + token + "'"} {
		if got, err := parseToken(envToken, text); got != token {
			t.Errorf("%q: %q, %v", text, got, err)
		}
	}
	for _, text := range []string{"\n", `""`, token + "\n" + token} {
		if _, err := parseToken(envToken, text); err == nil || !strings.Contains(err.Error(), envToken) || strings.Contains(err.Error(), token) {
			t.Errorf("%q: %v", text, err)
		}
	}
}
