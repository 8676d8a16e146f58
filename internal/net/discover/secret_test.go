package discover

import (
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
)

func find(t *testing.T, output string, failure error) ([]string, error) {
	run := func(context.Context, string) ([]byte, error) { return []byte(output), failure }
	return Finder{Run: run}.Find(t.Context(), Parse("exec:list"))
}

func TestCommandRevealsNoInvitation(t *testing.T) {
	body := strings.Repeat("s3cret", 14)
	encoded := base64.StdEncoding.EncodeToString([]byte("parley1+" + body))
	for name, text := range map[string]string{
		"plain":          "parley1+" + body + "\n",
		"with addresses": "10.0.0.1 parley1+" + body,
		"wrapped":        "parley1+" + body[:24] + "\n" + body[24:60] + "\n" + body[60:],
		"JSON":           `{"value": "parley1\u002b` + body + `"}`,
		"UTF-16":         strings.Join(strings.Split("parley1+"+body, ""), "\x00"),
		"URL-encoded":    "parley1%2B" + body,
		"without prefix": body,
		"base64":         encoded,
	} {
		for source, failure := range map[string]error{"output": nil, "error": errors.New(text)} {
			found, err := find(t, text, failure)
			shown := strings.ReplaceAll(fmt.Sprint(found, err), "\x00", "")
			if strings.Contains(shown, "s3cret") || strings.Contains(shown, encoded[20:40]) {
				t.Errorf("%s: the %s reveals the secret: %s", name, source, shown)
			}
		}
	}
}

func TestLongWordHidesNoAddress(t *testing.T) {
	containerID := strings.Repeat("4f", 32)
	if found, err := find(t, containerID+" 10.0.0.1:7946", nil); err != nil || !slices.Equal(found, []string{"10.0.0.1:7946"}) {
		t.Errorf("got %q, %v; want only the address", found, err)
	}
}
