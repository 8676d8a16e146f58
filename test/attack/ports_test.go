//go:build integration

package attack

import (
	"encoding/binary"
	"encoding/json"
	"io"
	"net"
	"net/netip"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/auth/pki"
	"github.com/parley-mesh/parley/test/tools/harness"
)

// A gossip port gives these answers to a request for another port on its host.
const (
	portHungUp    = 0
	portAccepted  = 1
	portNotShared = 2
)

// askForPort returns the answer of the gossip port at addr.
func askForPort(t *testing.T, addr string, instance uint64, port uint16) byte {
	t.Helper()
	c, err := net.DialTimeout("tcp", addr, soon)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	_ = c.SetDeadline(time.Now().Add(soon))
	preamble := binary.BigEndian.AppendUint64([]byte{0xb0, 0, 11}, instance)
	preamble = append(binary.BigEndian.AppendUint16(preamble, port), 1)
	if _, err := c.Write(preamble); err != nil {
		t.Fatal(err)
	}
	answer := []byte{portHungUp}
	_, _ = io.ReadFull(c, answer)
	if answer[0] != portAccepted {
		if rest, err := io.ReadAll(c); len(rest) > 0 || err != nil {
			t.Errorf("read after port %d was refused = %q, %v; want a clean EOF", port, rest, err)
		}
	}
	return answer[0]
}

// The gossip port forwards to the mailbox and to currently offered names, but to no other port on the host.
func TestOnlySharedPortsAreOpen(t *testing.T) {
	t.Parallel()
	for name, secured := range map[string]bool{"secured": true, "insecure": false} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			m, flags := harness.NewMachine(t), []string{"--plain", "on"}
			if secured {
				w := newCluster(t)
				flags = append(flags, "--cluster", w.name, "--identity", w.issue("victim", pki.Leaf{}))
			}
			checkPorts(t, m.Agent("victim", flags...), secured)
		})
	}
}

func checkPorts(t *testing.T, a *harness.Agent, secured bool) {
	var self struct{ Instance string }
	if err := json.Unmarshal([]byte(a.Parley("members", "--json").End(0)), &self); err != nil {
		t.Fatal(err)
	}
	instance, err := strconv.ParseUint(self.Instance, 16, 64)
	if err != nil {
		t.Fatal(err)
	}
	portOf := func(url string) uint16 { return netip.MustParseAddrPort(hostport(strings.TrimSpace(url))).Port() }
	advertised := func(service string) uint16 {
		var url string
		a.Until(service+" is offered", harness.Paced(func() bool {
			url, _, _ = a.Run("addr", "victim", service)
			return url != ""
		}))
		return portOf(url)
	}

	program := a.Parley("sp", "rep", "--listen", "tcp://127.0.0.1:0", "--data", "plain", "--verbose").Await(`tcp://127\.0\.0\.1:[1-9]\d*`)[0]
	a.Parley("expose", "exposed", "--pattern", "rep", "--listen", program).Await("offering")
	offer := a.Parley("sp", "rep", "--listen", "offered", "--data", "shared")
	offered := advertised("offered/rep")
	other, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer other.Close()

	exposed := byte(portNotShared)
	if secured { // an authenticating bridge is in front of the program
		exposed = portAccepted
	}
	for what, c := range map[string]struct {
		port uint16
		want byte
	}{
		"the mailbox":               {advertised("unicast-rep"), portAccepted},
		"an offered name":           {offered, portAccepted},
		"an exposed name":           {advertised("exposed/rep"), exposed},
		"the exposed program":       {portOf(program), portNotShared},
		"the plain REP endpoint":    {advertised("rep"), portNotShared},
		"the plain PULL endpoint":   {advertised("pull"), portNotShared},
		"the gossip port itself":    {portOf("tcp://" + a.Addr), portNotShared},
		"a port of another program": {portOf("tcp://" + other.Addr().String()), portNotShared},
	} {
		if got := askForPort(t, a.Addr, instance, c.port); got != c.want {
			t.Errorf("%s: the answer is %d, want %d", what, got, c.want)
		}
	}
	if got := askForPort(t, a.Addr, instance+1, offered); got != portHungUp {
		t.Errorf("got answer %d for another instance, want portHungUp", got)
	}
	offer.Kill()
	a.Until("the port of a killed command is closed", func() bool { return askForPort(t, a.Addr, instance, offered) == portNotShared })
}
