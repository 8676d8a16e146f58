package agent

import "testing"

func TestOnlyAnInvitedNodeListensEverywhere(t *testing.T) {
	for invited, want := range map[bool]string{false: "127.0.0.1:7946", true: "0.0.0.0:7946"} {
		cfg := Config{Invited: invited}
		if got := cfg.defaultBind(cfg.defaultPort()); got != want {
			t.Errorf("invited: %v; it binds %s, want %s", invited, got, want)
		}
	}
}
