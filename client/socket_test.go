package client_test

import (
	"strings"
	"testing"

	"github.com/parley-mesh/parley/client"
)

func TestNewExplainsAnInvalidSocket(t *testing.T) {
	t.Parallel()
	for path, want := range map[string]string{
		"https://host:1234":       "reaches only a local agent",
		"unix:///run/parley.sock": `remove "unix://" from Config.Socket`,
		strings.Repeat("x", 200):  "choose a shorter path with Config.Socket",
	} {
		if _, err := client.New(client.Config{Socket: path}); codeOf(err) != "usage" || !strings.Contains(err.Error(), want) {
			t.Errorf("%.30s: got %v, want a usage error with %q", path, err, want)
		}
	}
}
