package cluster

import (
	"errors"
	"strings"
	"testing"
)

func TestOpenAddressNeedsANamedChoice(t *testing.T) {
	for name, c := range map[string]struct {
		cfg         Config
		field, text string // of the refusal; empty if the node starts
	}{
		"loopback":          {Config{Bind: "localhost:0"}, "", ""},
		"all interfaces":    {Config{Bind: ":0"}, "Bind", "Config.Insecure"},
		"advertised":        {Config{Bind: "127.0.0.1:0", Advertise: "10.1.2.3"}, "Advertise", "10.1.2.3"},
		"hidden by address": {Config{Bind: "0.0.0.0:0", Advertise: "127.0.0.1"}, "Bind", "0.0.0.0:0"},
		"gossip key":        {Config{Bind: ":0", Key: []byte(testKey)}, "Bind", "only the member list"},
		"name alone":        {Config{Bind: ":0", Cluster: "test"}, "Bind", "Config.Insecure"},
		"observer":          {Config{Bind: ":0", Observer: true}, "Bind", "connect to other machines"},
		"unnamed":           {Config{Bind: ":0", Insecure: true}, "Cluster", `"-"`},
		"named":             {Config{Bind: ":0", Insecure: true, Cluster: "test"}, "", ""},
		"explicitly none":   {Config{Bind: ":0", Insecure: true, Cluster: "-"}, "", ""},
		"unnamed loopback":  {Config{Bind: "127.0.0.1:0", Insecure: true}, "", ""},
		"unnamed observer":  {Config{Bind: ":0", Insecure: true, Observer: true}, "", ""},
	} {
		c.cfg.Name, c.cfg.Hidden, c.cfg.Logger = "node1", true, testLog(t)
		n, startErr := Start(c.cfg)
		if startErr == nil {
			must(t, n.Close())
		}
		for _, err := range []error{startErr, c.cfg.Check()} {
			refusal, isRefused := errors.AsType[*ConfigError](err)
			if c.field == "" && err != nil || c.field != "" && (!isRefused || refusal.Field != c.field || !strings.Contains(err.Error(), c.text)) {
				t.Errorf("%s: got %v, want a refusal of %q with %q", name, err, c.field, c.text)
			}
		}
	}
}

func TestExplicitlyEmptyNameJoinsUnnamedCluster(t *testing.T) {
	simulated(t, func(t *testing.T) {
		unnamed := start(t, "node1", func(c *Config) { c.Cluster = "" })
		explicit := start(t, "node2", func(c *Config) { c.Cluster = "-" })
		join(t, explicit, unnamed)
		converge(t, unnamed, explicit)
	})
}
