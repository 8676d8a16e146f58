package server

import (
	"encoding/base64"
	"encoding/hex"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

const randomToken = "Zk3q9T0xW7bLr2VfYh8uNc5A"

func TestGuessableTokenDrawsAWarning(t *testing.T) {
	for _, heading := range []string{
		"shop.example.com", "db3.k8s.fra1.example.com", "----------------", "=-=-=-=-=-=-=-=-=", "production-tokens", "ProductionTokens",
		"customer-portal-2027", "PARLEY_HTTP_TOKEN=", "/etc/parley/http.token", "changeme12345678", "0123456789abcdef", "xxxxxxxxxxxxxxxxxxxx",
		"1313131313131313", "REPLACE_WITH_YOUR_TOKEN",
	} {
		tokens, warnings, err := ParseTokens(randomToken + "\n" + heading + "\n")
		if err != nil || len(tokens) != 2 || len(warnings) != 1 || !strings.HasPrefix(warnings[0], "line 2 ") || strings.Contains(warnings[0], heading) {
			t.Errorf("%s: got %d tokens, %q, %v; want 2 tokens and one warning for line 2", heading, len(tokens), warnings, err)
		}
		for _, harmless := range []string{"# " + heading, heading + " subscribe news"} {
			if _, warnings, err := ParseTokens(randomToken + "\n" + harmless); err != nil || len(warnings) > 0 {
				t.Errorf("%s: got %q, %v; want no warning", harmless, warnings, err)
			}
		}
	}
}

func TestGeneratedTokensLookRandom(t *testing.T) {
	random := testwait.Rand("tokens")
	key := make([]byte, 32)
	for range 5000 {
		for i := range key {
			key[i] = byte(random.Uint32())
		}
		for _, token := range []string{base64.StdEncoding.EncodeToString(key), base64.RawURLEncoding.EncodeToString(key[:24]), hex.EncodeToString(key[:16])} {
			if !looksRandom(token) {
				t.Errorf("%s does not look random", token)
			}
		}
	}
}

func TestTokenFileWithCRLineEnds(t *testing.T) {
	text := "# shop\r" + randomToken + " subscribe orders.*\r" + randomToken + "2\r"
	if tokens, _, err := ParseTokens(text); err != nil || len(tokens) != 2 {
		t.Errorf("got %d tokens, %v; want 2", len(tokens), err)
	}
	if _, _, err := ParseTokens(text + "short\r"); err == nil || !strings.HasPrefix(err.Error(), "line 4:") {
		t.Errorf("got %v, want an error for line 4", err)
	}
}
