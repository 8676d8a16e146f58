package cluster

import "testing"

// A gossip key does not protect the services that a node offers to other hosts.
func TestWarnsOfServicesWithOnlyGossipKey(t *testing.T) {
	for bind, warn := range map[string]bool{"0.0.0.0:0": true, "127.0.0.1:0": false} {
		n := start(t, "node1", insecure, withBind(bind), func(cfg *Config) {
			cfg.Key, cfg.Advertise = make([]byte, 32), "127.0.0.1"
		})
		if len(n.Warnings()) > 0 {
			t.Errorf("%s: a node that only gossips has warnings: %q", bind, n.Warnings())
		}
		if err := n.Advertise("orders", ":9000"); err != nil {
			t.Fatal(err)
		}
		if (len(n.Warnings()) == 1) != warn {
			t.Errorf("%s: want a warning: %t, got %q", bind, warn, n.Warnings())
		}
	}
}
