package agent

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/cluster"
)

func TestOnlyAnInvitedNodeListensEverywhere(t *testing.T) {
	for invited, want := range map[bool]string{false: "127.0.0.1:7946", true: "0.0.0.0:7946"} {
		cfg := Config{Invited: invited}
		if got := cfg.defaultBind(cfg.defaultPort()); got != want {
			t.Errorf("invited %v: got bind address %s, want %s", invited, got, want)
		}
	}
}

func TestAgentLeavesThePortToItsOnlySeed(t *testing.T) {
	for seeds, want := range map[string]bool{
		"127.0.0.1":                true,
		"localhost:7946":           true,
		"":                         false,
		"127.0.0.1:7950":           false,
		"10.0.0.1":                 false,
		"127.0.0.1 127.0.0.1:7950": false,
	} {
		if got := (Config{Join: strings.Fields(seeds)}).isOnlySeed(cluster.DefaultPort); got != want {
			t.Errorf("--join %q: got %v, want %v", seeds, got, want)
		}
	}
}

func TestAgentWithDataDirectoryKeepsItsPort(t *testing.T) {
	cfg := Config{Cluster: cluster.Config{DataDir: t.TempDir()}, Notice: func(string, ...any) {}}
	if err := os.WriteFile(filepath.Join(cfg.Cluster.DataDir, portFile), []byte("7950\r\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	if port := cfg.defaultPort(); port != cluster.DefaultPort {
		t.Errorf("without a seed: got port %d, want the default port", port)
	}
	cfg.Join = []string{"127.0.0.1"}
	if port := cfg.defaultPort(); port != 7950 {
		t.Errorf("with a seed: got port %d, want the stored port 7950", port)
	}
}
