package cli

import (
	"strings"
	"testing"

	"github.com/parley-mesh/parley/cluster"
)

func TestBareLeaf(t *testing.T) {
	for line, want := range map[string]string{
		"agent --leaf":            "agent --leaf=on",
		"agent --leaf --join hub": "agent --leaf=on --join hub",
		"agent --leaf off":        "agent --leaf off",
		"agent --leaf auto":       "agent --leaf auto",
		"agent --leaf=false":      "agent --leaf=false",
		"agent -- --leaf":         "agent -- --leaf",
	} {
		if got := strings.Join(bareLeaf(strings.Fields(line), nil), " "); got != want {
			t.Errorf("%s: %s, want %s", line, got, want)
		}
	}
}

func TestParseSize(t *testing.T) {
	for text, want := range map[string]int{"0": 0, "500000": 500_000, "500kB": 500_000, "1.5 MiB": 3 << 19, "0.1": 1} {
		if got, ok := parseSize(text); !ok || got != want {
			t.Errorf("%q: %d, %v; want %d", text, got, ok, want)
		}
	}
	for _, text := range []string{"", "MiB", "-1", "2Mbit", "NaN", "Inf ", "1e30"} {
		if got, ok := parseSize(text); ok {
			t.Errorf("%q is accepted as %d", text, got)
		}
	}
}

func TestLeafFlags(t *testing.T) {
	secured := new(cluster.Security)
	for _, c := range []struct {
		options agentOptions
		want    cluster.Config
	}{
		{agentOptions{leaf: "auto", maxLeaves: 5}, cluster.Config{MaxLeaves: 5}},
		{agentOptions{leaf: "on", leafRate: "1KiB"}, cluster.Config{Leaf: cluster.LeafAlways, MaxLeaves: -1, LeafRate: 1024}},
		{agentOptions{leaf: "auto", savePower: true}, cluster.Config{MaxLeaves: -1, SavePower: true}},
		{agentOptions{leaf: "off", maxLeaves: 1}, cluster.Config{Leaf: cluster.LeafNever, MaxLeaves: 1}},
	} {
		got := cluster.Config{Security: secured}
		err := c.options.readLeaves(&got)
		if err != nil || got.Leaf != c.want.Leaf || got.MaxLeaves != c.want.MaxLeaves || got.LeafRate != c.want.LeafRate || got.SavePower != c.want.SavePower {
			t.Errorf("--leaf %s: got %+v, %v; want %+v", c.options.leaf, got, err, c.want)
		}
	}
	for want, options := range map[string]agentOptions{
		"--identity":    {leaf: "on"},
		"auto, on or":   {leaf: "maybe"},
		"--max-leaves":  {leaf: "auto", maxLeaves: -1},
		"--leaf is off": {leaf: "off", savePower: true},
		"--save-power":  {leaf: "auto", savePower: true},
		"--leaf-rate":   {leaf: "auto", leafRate: "fast"},
	} {
		if err := options.readLeaves(new(cluster.Config)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%v, want an error with %q", err, want)
		}
	}
}

func TestLeafDirectFlag(t *testing.T) {
	for value, want := range map[string]bool{"": false, "on": false, "off": true, "false": true} {
		_, options, err := newProgram().Parse(testConsole(map[string]string{"PARLEY_LEAF_DIRECT": value}), []string{"parley", "agent"})
		if err != nil {
			t.Fatal(err)
		}
		var cfg cluster.Config
		if err := options.(*agentOptions).readLeaves(&cfg); err != nil || cfg.NoLeafDirect != want {
			t.Errorf("%q: got NoLeafDirect=%v, %v; want %v", value, cfg.NoLeafDirect, err, want)
		}
	}
	if _, err := parsed("members", "--leaf-direct", "of"); err == nil {
		t.Error("a mistyped value is accepted")
	}
}
