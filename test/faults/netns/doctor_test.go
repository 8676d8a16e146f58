//go:build integration && linux

package netns

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"
	"unsafe"

	"github.com/parley-mesh/parley/test/tools/harness"
)

// These tests inject a network fault, check the diagnosis of "parley doctor", and apply the command that it suggests.

// finding is a row of "parley doctor --json" that is neither PASS nor SKIP.
type finding struct {
	Code, Result, Title, Why, Do, Command string
	Nodes                                 []string
}

func (f finding) String() string {
	return fmt.Sprintf("%s %s %v %s | %s | %s | %s", f.Result, f.Code, f.Nodes, f.Title, f.Why, f.Do, f.Command)
}

func parseFindings(t *testing.T, out string) (all []finding) {
	t.Helper()
	for line := range strings.Lines(out) {
		var f finding
		if err := json.Unmarshal([]byte(line), &f); err != nil {
			t.Fatalf("%v in %s", err, line)
		}
		if f.Result != "PASS" && f.Result != "SKIP" {
			all = append(all, f)
		}
	}
	return all
}

// wantFindings runs the doctor once, checks that it reports exactly one row per pattern, in order, and returns the rows.
func wantFindings(t *testing.T, a *harness.Agent, patterns ...string) []finding {
	t.Helper()
	return wantDiagnosis(t, a.Parley("doctor", "--json"), patterns...)
}

// wantDiagnosis is like wantFindings for a "parley doctor --json" that the caller has started.
func wantDiagnosis(t *testing.T, doctor *harness.Process, patterns ...string) []finding {
	t.Helper()
	code := doctor.Wait()
	found := parseFindings(t, doctor.Out())
	wantCode := 0
	if slices.ContainsFunc(found, func(f finding) bool { return f.Result != "NOTE" }) {
		wantCode = 6
	}
	matches := func(f finding, pattern string) bool { return regexp.MustCompile("^" + pattern).MatchString(f.String()) }
	if code != wantCode || !slices.EqualFunc(found, patterns, matches) {
		t.Fatalf("doctor: exit %d: %s%v\nwant the rows %q", code, doctor.Err(), found, patterns)
	}
	return found
}

func (h *host) shell(t *testing.T, line string) {
	t.Helper()
	if out, err := h.Command("sh", "-ec", line).CombinedOutput(); err != nil {
		t.Fatalf("%s on %s: %v: %s", line, h.Name, err, out)
	}
}

// agentFlags returns the flags of a finding's "parley agent" command.
func (f finding) agentFlags(t *testing.T) []string {
	t.Helper()
	flags, ok := strings.CutPrefix(f.Command, "parley agent ")
	if !ok {
		t.Fatalf("the command starts no agent: %v", f)
	}
	return strings.Fields(flags)
}

// stop makes the agent leave.
func (a *agent) stop() {
	a.inbox.Kill()
	a.Interrupt()
	a.End(0)
}

// One host is behind a tunnel with an MTU of 1280. TCP knows the MTU, and fragments are dropped.
func TestDoctorOnDroppedFragments(t *testing.T) {
	t.Parallel()
	hosts := newNetwork(t, 3)
	if _, err := exec.LookPath("nft"); err != nil {
		t.Skipf("no nft here: %v", err)
	}
	hosts[2].shell(t, "ip link set eth0 mtu 1280")
	for _, h := range hosts {
		if h != hosts[2] {
			h.shell(t, "ip route add "+hosts[2].IP+" dev eth0 mtu 1280")
		}
		h.shell(t, `nft 'add table ip mtu; add chain ip mtu in { type filter hook prerouting priority -500; }
			add rule ip mtu in ip frag-off & 0x3fff != 0 counter drop'`)
	}
	agents := cluster(t, hosts, "0.0.0.0:7946")
	const want = `WARN mtu \[node3\] Packets over 1280 bytes are lost between node3 and node1 and node2 `
	wantFindings(t, agents[2].Agent, want)
	flags := wantFindings(t, agents[0].Agent, want)[0].agentFlags(t)

	for i, a := range agents {
		a.stop()
		agents[i] = a.host.start(t, a.Name, append(flags, "--bind", "0.0.0.0:7946", "--join", hosts[(i+1)%len(hosts)].IP)...)
	}
	for _, a := range agents {
		a.waitStatus(t, "alive", agents...)
	}
	hosts[2].shell(t, "nft flush chain ip mtu in; nft 'add rule ip mtu in ip frag-off & 0x3fff != 0 counter drop'")
	for i := range 4 {
		agents[0].Parley("broadcast", fmt.Sprint("burst", i, strings.Repeat("x", 480))).End(0)
	}
	agents[2].inbox.Await("burst3")
	wantFindings(t, agents[0].Agent)
	if out, _ := hosts[2].Command("nft", "list", "table", "ip", "mtu").Output(); !strings.Contains(string(out), "packets 0 ") {
		t.Errorf("fragments were sent: %s", out)
	}
}

// Packets over 1280 bytes to and from one host are dropped without an ICMP error.
func TestDoctorOnBlackHole(t *testing.T) {
	t.Parallel()
	hosts := newNetwork(t, 3)
	for _, h := range hosts {
		h.shell(t, "ip link set eth0 gso_max_segs 1") // or the firewall sees many segments as one packet
	}
	agents := cluster(t, hosts, "0.0.0.0:7946")
	for _, chain := range []string{"PREROUTING -i", "POSTROUTING -o"} {
		hosts[2].iptables(t, strings.Fields("-t mangle -A "+chain+" eth0 -m length --length 1281: -j DROP")...)
	}
	found := wantFindings(t, agents[0].Agent, `FAIL mtu \[node3\] Packets over 1280 bytes .* interface on node3`)
	hosts[2].shell(t, strings.Replace(found[0].Command, "DEVICE", "eth0", 1))
	wantFindings(t, agents[0].Agent, `WARN mtu \[node3\] .* --mtu 1280$`)
	large := strings.Repeat("large", 1000)
	agents[0].Parley("send", "node3", large).End(0)
	agents[2].Parley("send", "node1", large).End(0)
}

func TestDoctorOnLongLink(t *testing.T) {
	t.Parallel()
	// A busy machine adds to the link's delay, so the patterns allow up to 300 ms more.
	for roundTrip, reported := range map[time.Duration]string{
		600 * time.Millisecond:  `([6-8][05]|90)0ms`,
		1500 * time.Millisecond: `1\.[5-8]s`,
	} {
		t.Run(roundTrip.String(), func(t *testing.T) {
			t.Parallel()
			hosts := newNetwork(t, 3)
			hosts[2].delay(t, roundTrip)
			var agents []*agent
			for i, h := range hosts {
				flags := []string{"--bind", h.IP + ":7946", "--profile", "lan", "--retry-join", hosts[0].IP} // IPv6 has no delay
				agents = append(agents, h.start(t, fmt.Sprint("node", i+1), flags...))
			}
			for _, a := range agents {
				a.waitStatus(t, "alive", agents...)
			}
			want := `NOTE long_link \[node3\] node3 is on a high-latency link to node1 and node2: a round trip takes ` + reported
			wantFindings(t, agents[2].Agent, want)
			found := wantFindings(t, agents[0].Agent, want)

			m := hosts[2].visitor(t)
			m.Env = append(m.Env, strings.TrimPrefix(found[0].Command, "export "))
			m.Parley("send", "--join", hosts[0].IP, "--identity", "alice", "node2", "from-afar").End(0)
		})
	}
}

// visitor returns a machine on the host with the identity "alice" and no agent.
func (h *host) visitor(t *testing.T) *harness.Machine {
	t.Helper()
	m := newMachine(t)
	m.Parley("ca", "issue", "--ca", h.caDir, "--out", m.Dir, "alice").End(0)
	m.Host = h.Host
	m.Env = append(m.Env, "PARLEY_PROFILE=lan")
	return m
}

// delay adds latency to everything that the host sends. It uses a helper process because not every kernel has netem.
func (h *host) delay(t *testing.T, by time.Duration) {
	t.Helper()
	if _, err := os.Stat(tunDevice); err != nil {
		t.Skipf("no TUN devices here: %v", err)
	}
	harness.Launch(t, harness.Self(t, h.Host, "delay", by)).Await("ready")
	h.shell(t, `ip link set slow up
		cd /proc/sys/net/ipv4
		echo 1 >ip_forward; echo 1 >conf/slow/accept_local; echo 0 >conf/all/rp_filter; echo 0 >conf/slow/rp_filter
		ip route add 10.77.0.0/24 dev slow src `+h.IP+` table 77
		ip rule add iif lo lookup 77`)
}

const tunDevice = "/dev/net/tun"

func init() { harness.Role("delay", delayPackets) }

// delayPackets creates the TUN device "slow", which returns each packet to the kernel after a delay.
func delayPackets(by time.Duration) error {
	fd, err := syscall.Open(tunDevice, syscall.O_RDWR, 0)
	if err != nil {
		return err
	}
	request := struct {
		name  [syscall.IFNAMSIZ]byte
		flags uint16
		_     [22]byte
	}{flags: syscall.IFF_TUN | syscall.IFF_NO_PI}
	copy(request.name[:], "slow")
	if _, _, errno := syscall.Syscall(syscall.SYS_IOCTL, uintptr(fd), syscall.TUNSETIFF, uintptr(unsafe.Pointer(&request))); errno != 0 {
		return errno
	}
	fmt.Println("ready")

	type packet struct {
		bytes []byte
		due   time.Time
	}
	queue := make(chan packet, 4096) // when it is full, the kernel drops packets
	go func() {                      // runs until the process exits
		for p := range queue {
			time.Sleep(time.Until(p.due))
			_, _ = syscall.Write(fd, p.bytes) // an error is a lost packet
		}
	}()
	for {
		buf := make([]byte, 2048)
		n, err := syscall.Read(fd, buf)
		if err != nil {
			return err
		}
		queue <- packet{buf[:n], time.Now().Add(by)}
	}
}

// An edge is an agent that the test restarts with the flags that the doctor suggests.
type edge struct {
	*harness.Agent
	t       *testing.T
	machine *harness.Machine
}

// startEdge starts an agent that joins the seed.
func startEdge(s *station, flags ...string) *edge {
	s.net.t.Helper()
	e := &edge{t: s.net.t, machine: s.machine("edge")}
	e.start(flags...)
	return e
}

func (e *edge) start(flags ...string) {
	e.t.Helper()
	e.Agent = e.machine.Agent("edge", append([]string{"--identity", "edge", "--bind", "0.0.0.0:7946", "--join", seed}, flags...)...)
}

// awaitHomes waits until the edge and the hubs list each other as alive, and all list the edge with the given number of
// homes. A member has none.
func (e *edge) awaitHomes(count int, hubs ...*peer) {
	e.t.Helper()
	agents, names := []*harness.Agent{e.Agent}, []string{"edge"}
	for _, hub := range hubs {
		agents, names = append(agents, hub.Agent), append(names, hub.Name)
	}
	for _, a := range agents {
		a.WaitStatus("alive", names...)
		awaitHomesAt(e.t, a, count)
	}
}

func awaitHomesAt(t *testing.T, a *harness.Agent, count int) {
	t.Helper()
	a.WaitStatus("alive", "edge")
	a.Until(fmt.Sprint("edge has ", count, " homes"), harness.Paced(func() bool {
		var m struct {
			Leaf  bool
			Homes []string
		}
		if err := json.Unmarshal([]byte(a.Parley("members", "--json", "--name", "edge").End(0)), &m); err != nil {
			t.Fatal(err)
		}
		return m.Leaf == (count > 0) && len(m.Homes) == count
	}))
}

// applyFix restarts the agent with the finding's flags and checks that no findings remain.
func (e *edge) applyFix(f finding, hub, hub2 *peer) {
	e.t.Helper()
	e.Interrupt()
	e.End(0)
	e.start(f.agentFlags(e.t)...)
	e.Await("Another node joins with")
	e.awaitHomes(0, hub, hub2)
	wantFindings(e.t, hub.Agent)
	wantFindings(e.t, e.Agent)
}

// seenByBoth expects the same rows at the edge and at the hub, and returns the first.
func (e *edge) seenByBoth(hub *peer, patterns ...string) finding {
	e.t.Helper()
	wantFindings(e.t, hub.Agent, patterns...)
	return wantFindings(e.t, e.Agent, patterns...)[0]
}

func (f finding) withPort(port string) finding {
	f.Command = strings.Replace(f.Command, "PORT", port, 1)
	return f
}

func wantOutput(t *testing.T, p *harness.Process, pattern string) {
	t.Helper()
	if out := p.End(0); !regexp.MustCompile("(?m)" + pattern).MatchString(out) {
		t.Errorf("%v: want %s in:\n%s", p, pattern, out)
	}
}

func TestDoctorOnNAT(t *testing.T) {
	t.Parallel()
	w := newInternet(t, 6)
	inside, nat := w.behindNAT("edge")
	elsewhere, _ := w.behindNAT("cafe")
	hub, hub2 := w.hubs()
	for _, s := range []*station{inside, elsewhere} {
		s.doctorByJoin()
	}

	e := startEdge(inside)
	e.awaitHomes(2, hub, hub2)
	const want = `NOTE leaf \[edge\] edge is a leaf: it is behind NAT .* come from 10.77.11.2.* --advertise 10.77.11.2:PORT$`
	found := e.seenByBoth(hub, want)
	for _, s := range []*station{inside, elsewhere} {
		s.doctorByJoin(want)
	}

	if strings.Contains(e.Err(), "Another node joins") {
		t.Errorf("a leaf's banner invites other nodes to join:\n%s", e.Err())
	}
	const homes = `(hub,hub2|hub2,hub)`
	wantOutput(t, hub.Parley("members"), `^edge +leaf@`+homes+` +alive .* call-back$`)
	wantOutput(t, hub.Parley("members", "--json", "--name", "edge"), `"leaf":true,"homes":\["hub2?","hub2?"\]`)
	wantOutput(t, hub.Parley("top", "--count", "1"), `^edge +leaf@`+homes+` +\d`)
	wantOutput(t, hub.Parley("info"), `^leaves +1 `)
	wantOutput(t, hub.Parley("info", "edge"), `^homes +hub2?, hub2?$`)
	wantOutput(t, e.Parley("info"), `^homes +hub2?, hub2?$`)
	wantOutput(t, hub.Parley("rtt", "edge"), `\d`)
	wantOutput(t, hub.Parley("rtt", "edge", "hub2"), `\d`)

	nat.publish("tcp", 17946, inside, 7946)
	nat.publish("udp", 17946, inside, 7946)
	e.applyFix(found.withPort("17946"), hub, hub2)
}

// doctorByJoin runs the doctor on a station without an agent.
func (s *station) doctorByJoin(patterns ...string) {
	s.net.t.Helper()
	wantDiagnosis(s.net.t, s.machine("alice").Parley("doctor", "--json", "--join", seed, "--identity", "alice"), patterns...)
}

func TestDoctorOnPublishedPort(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		outer int
		flags []string
		want  string
	}{
		"another number": {17946, []string{"--advertise", publicIP}, `its port is not published under the advertised number .* --advertise 10.77.11.2:PORT$`},
		"wrong number":   {7946, []string{"--advertise", publicIP + ":17946"}, `it does not advertise its published port .* --advertise 10.77.11.2:7946$`},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := newInternet(t, 4)
			container, nat := w.behindNAT("edge")
			nat.publish("tcp", c.outer, container, 7946)
			nat.publish("udp", c.outer, container, 7946)
			hub, hub2 := w.hubs()
			e := startEdge(container, c.flags...)
			e.awaitHomes(2, hub, hub2)
			found := e.seenByBoth(hub, `NOTE leaf \[edge\] edge is a leaf: `+c.want)
			e.applyFix(found.withPort(fmt.Sprint(c.outer)), hub, hub2)
		})
	}
}

func TestDoctorOnPortPublishedUnderItsOwnNumber(t *testing.T) {
	t.Parallel()
	w := newInternet(t, 4)
	container, nat := w.behindNAT("edge")
	nat.publish("tcp", 7946, container, 7946)
	nat.publish("udp", 7946, container, 7946)
	hub, hub2 := w.hubs()
	e := startEdge(container)
	e.awaitHomes(0, hub, hub2)
	wantFindings(t, hub.Agent)
	wantFindings(t, e.Agent)
}

// closeFirewall blocks all inbound traffic except established TCP connections.
func (s *station) closeFirewall() {
	s.net.t.Helper()
	s.iptables("-A INPUT -i to-net -p tcp ! --syn -j ACCEPT")
	s.iptables("-A INPUT -i to-net -j DROP")
}

func (s *station) shell(line string) {
	s.net.t.Helper()
	(&host{Host: s.Host}).shell(s.net.t, line)
}

func TestDoctorOnFirewallOfLeaf(t *testing.T) {
	t.Parallel()
	w := newInternet(t, 3)
	server := w.open("edge", openIP)
	server.closeFirewall()
	hub, hub2 := w.hubs()
	e := startEdge(server)
	e.awaitHomes(2, hub, hub2)
	server.shell(e.seenByBoth(hub, `NOTE leaf \[edge\] edge is a leaf: a firewall blocks its port .* on edge: \| iptables -I INPUT`).Command)

	e.awaitHomes(0, hub, hub2)
	wantFindings(t, hub.Agent)
}

func TestDoctorOnFirewallOfMember(t *testing.T) {
	t.Parallel()
	w := newInternet(t, 3)
	server := w.open("edge", openIP)
	hub, hub2 := w.hubs()
	e := startEdge(server, "--leaf=false")
	e.awaitHomes(0, hub, hub2)
	server.closeFirewall()
	wantFindings(t, hub.Agent, `FAIL node_failed \[edge\] edge cannot be dialed .* parley doctor --agent edge$`)
	found := wantFindings(t, e.Agent, `FAIL unreachable \[edge\] edge cannot be dialed: a firewall blocks its port .* on edge: \| iptables -I INPUT`)
	server.shell(found[0].Command)
	e.awaitHomes(0, hub, hub2)
	wantFindings(t, hub.Agent)
	wantFindings(t, e.Agent)
}

func TestDoctorOnVanishedAddress(t *testing.T) {
	t.Parallel()
	w := newInternet(t, 3)
	server := w.open("edge", openIP)
	hub, hub2 := w.hubs()
	e := startEdge(server, "--advertise", openIP, "--leaf=false")
	e.awaitHomes(0, hub, hub2)
	server.renumber("10.77.3.9", w.router)
	found := wantFindings(t, e.Agent, `FAIL unreachable \[edge\] edge cannot be dialed: no interface has its address .* --advertise 10.77.3.9:7946$`)
	e.applyFix(found[0], hub, hub2)
}

func TestDoctorOnAgentWithoutBind(t *testing.T) {
	t.Parallel()
	w := newInternet(t, 3)
	hub, hub2 := w.hubs()
	e := &edge{t: t, machine: w.open("edge", openIP).machine("edge")}
	e.Agent = &harness.Agent{Process: e.machine.Parley("agent", "--identity", "edge", "--join", seed, "--print", "on")}
	e.Await("this node is a leaf")
	e.Await("cannot join through a leaf")
	hub.Parley("send", "--wait", "edge", "to the laptop").End(0)
	for _, home := range []*peer{hub, hub2} {
		awaitHomesAt(t, home.Agent, 2)
	}
	found := wantFindings(t, hub.Agent, `NOTE leaf \[edge\] edge is a leaf: it listens only on loopback .* --bind 0.0.0.0:7946$`)
	e.applyFix(found[0], hub, hub2)
}

func TestDoctorOnHomes(t *testing.T) {
	t.Parallel()
	w := newInternet(t, 3)
	hub := w.open("hub", seed).start()
	laptop := w.open("edge", openIP)
	e := startEdge(laptop, "--leaf")
	e.awaitHomes(1, hub)
	const leaf = `NOTE leaf \[edge\] edge is a leaf by configuration`
	e.seenByBoth(hub, `NOTE leaf_homes \[edge\] edge has only one home, hub .* --join 10.77.1.2:7946$`, leaf)

	second := w.open("hub2", "10.77.2.2")
	full := second.start("--join", seed, "--max-leaves", "0")
	e.awaitHomes(1, hub, full)
	e.seenByBoth(hub, `WARN leaf_homes \[edge\] edge has only one home, hub .* not connected to hub2.*--max-leaves`, leaf)
	full.Interrupt()
	full.End(0)
	hub2 := second.start("--join", seed)
	e.awaitHomes(2, hub, hub2)
	found := e.seenByBoth(hub, leaf)

	w.router.iptables("-A FORWARD -i to-edge -j DROP")
	hub.WaitStatus("failed", "edge")
	hub2.WaitStatus("failed", "edge")
	e.WaitStatus("failed", "hub", "hub2")
	wantFindings(t, hub.Agent, `NOTE leaf_away \[edge\] edge is away \| Such a leaf is asleep`)
	wantOutput(t, hub.Parley("members"), `^edge .* failed .* away$`)
	wantOutput(t, hub.Parley("info"), `0 failed, 1 away$`)
	wantFindings(t, e.Agent, `FAIL leaf_homes \[edge\] The leaf edge has no home \| No member responds to`)
	w.router.iptables("-F FORWARD")
	hub.WaitStatus("alive", "edge")
	e.applyFix(found, hub, hub2)
}

// When a node cannot be dialed and may not be a leaf, the join error refers to command-line flags.
func TestJoinErrorNamesFlags(t *testing.T) {
	t.Parallel()
	w := newInternet(t, 3)
	inside, _ := w.behindNAT("edge")
	w.open("hub", seed).start()
	p := inside.machine("edge").Parley("agent", "--identity", "edge", "--bind", "0.0.0.0:7946", "--join", seed, "--leaf=false")
	p.End(1)
	p.Await(`hub cannot dial this node at 192.168.1.2:7946.* --leaf.* --advertise 10.77.11.2:PORT`)
	if strings.Contains(p.Err(), "Config.") {
		t.Errorf("the error mentions a Go field: %s", p.Err())
	}
}
