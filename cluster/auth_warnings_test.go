package cluster

import (
	"log/slog"
	"testing"
)

// A gossip key does not protect the services that a node offers to other hosts.
func TestWarnsOfServicesWithOnlyGossipKey(t *testing.T) {
	for bind, warn := range map[string]bool{"0.0.0.0:0": true, "127.0.0.1:0": false} {
		log := &recorder{}
		n := start(t, "node1", withBind(bind), func(cfg *Config) {
			cfg.Key, cfg.Advertise, cfg.Logger = make([]byte, 32), "127.0.0.1", log.logger(slog.LevelInfo)
		})
		if len(n.Warnings()) > 0 {
			t.Errorf("%s: a node that only gossips has warnings: %q", bind, n.Warnings())
		}
		if err := n.Advertise("orders", ":9000"); err != nil {
			t.Fatal(err)
		}
		if log.has("WARN", "protects only the member list") != warn || (len(n.Warnings()) == 1) != warn {
			t.Errorf("%s: want a warning: %t, got %q", bind, warn, n.Warnings())
		}
	}
}
