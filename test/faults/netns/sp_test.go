//go:build integration && linux

package netns

import (
	"strings"
	"testing"
	"time"
)

// openOnly makes the host's firewall drop new connections and datagrams from other hosts, except to these ports.
func openOnly(t *testing.T, h *host, ports ...string) {
	t.Helper()
	rules := []string{"-i lo -j ACCEPT", "-m conntrack --ctstate ESTABLISHED -j ACCEPT"}
	for _, port := range ports {
		rules = append(rules, "-p tcp --dport "+port+" -j ACCEPT", "-p udp --dport "+port+" -j ACCEPT")
	}
	for _, rule := range append(rules, "-j DROP") {
		h.iptables(t, strings.Fields("-A INPUT "+rule)...)
	}
}

// The SP commands run outside their agents but need no open port other than the agent's, and none on a leaf.
func TestSPCommandsBehindFirewalls(t *testing.T) {
	t.Parallel()
	for name, open := range map[string][][]string{ // the open ports of each host
		"one port": {{"7946"}, {"7946"}},
		"leaves":   {{"7946"}, {}, {}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			var agents []*agent
			hosts := newNetwork(t, len(open))
			for i, h := range hosts {
				openOnly(t, h, open[i]...)
				flags := []string{"--bind", "0.0.0.0:7946"}
				if i > 0 {
					flags = append(flags, "--join", hosts[0].IP)
				}
				agents = append(agents, h.start(t, h.Name, flags...))
			}
			useSPCommands(t, agents)
		})
	}
}

func useSPCommands(t *testing.T, agents []*agent) {
	const program, bridge = "tcp://127.0.0.1:5555", "tcp://127.0.0.1:7000"
	for _, a := range agents {
		a.waitStatus(t, "alive", agents...)
		a.Parley("sp", "rep", "--listen", "who", "--data", "offered by "+a.Name)
		a.Parley("sp", "respondent", "--listen", "all", "--data", "answer of "+a.Name)
		a.Parley("sp", "rep", "--listen", program, "--data", "exposed by "+a.Name)
		a.Parley("expose", "program", "--pattern", "rep", "--listen", program, "--interval", "100ms").Await("offering")
	}
	ask := func(from *agent, address, want string) {
		t.Helper()
		if got := from.Parley("sp", "req", "--dial", address, "--data", "?", "--recv-timeout", "1m").End(0); !strings.Contains(got, want) {
			t.Errorf("%s asked %s and got %q, want %q", from.Name, address, got, want)
		}
	}
	for _, from := range agents {
		for _, to := range agents {
			ask(from, "parley://"+to.Name+"/who", "offered by "+to.Name)
			ask(from, "parley://"+to.Name+"/program", "exposed by "+to.Name)
			b := from.Parley("bridge", "--pattern", "rep", "--listen", bridge, "--to", "parley://"+to.Name+"/who")
			b.Await(bridge)
			ask(from, bridge, "offered by "+to.Name)
			b.Kill()
		}
		answers := from.Parley("survey", "all", "?").End(0)
		if got := strings.Count(answers, "answer of"); got != len(agents) {
			t.Errorf("the survey of %s got %d answers, want one per agent:\n%s", from.Name, got, answers)
		}
	}
}

// When the agent's address changes, a connection that it handed to a command is closed long before TCP keep-alive
// would notice.
func TestSPCommandFollowsAMove(t *testing.T) {
	t.Parallel()
	hosts := newNetwork(t, 2)
	openOnly(t, hosts[1])
	server := hosts[0].start(t, "server", "--bind", "0.0.0.0:7946")
	laptop := hosts[1].start(t, "laptop", "--bind", "0.0.0.0:7946", "--join", server.IP)
	server.Parley("sp", "pub", "--listen", "ticks", "--data", "tick", "--interval", "50ms")
	reader := laptop.Parley("sp", "sub", "--dial", "ticks")
	reader.Await("tick")

	laptop.Move("10.77.0.44")
	moved, before := time.Now(), strings.Count(reader.Out(), "tick")
	reader.Until("the ticks resume", func() bool { return strings.Count(reader.Out(), "tick") > before+10 })
	gap := time.Since(moved)
	t.Logf("ten more ticks after %v", gap)
	if gap > 15*time.Second {
		t.Errorf("recovery took %v, want at most 15s", gap)
	}
}
