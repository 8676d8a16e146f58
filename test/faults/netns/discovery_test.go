//go:build integration && linux

package netns

import (
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/miekg/dns"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/test/tools/harness"
)

func readFile(t *testing.T, path string) string {
	t.Helper()
	b, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return string(b)
}

func writeFile(t *testing.T, path, text string) string {
	t.Helper()
	_ = os.MkdirAll(filepath.Dir(path), 0o700)
	if err := os.WriteFile(path, []byte(text), 0o440); err != nil {
		t.Fatal(err)
	}
	return path
}

const headless = "parley.shop.svc.cluster.test."

// serveHeadless is the DNS server of a headless Service with pods at the given addresses. Until stdin is closed, each
// pod sees only its own pair.
func serveHeadless(pods []string) error {
	conn, err := net.ListenPacket("udp4", ":53")
	if err != nil {
		return err
	}
	fmt.Println("serving")
	var complete atomic.Bool
	go func() {
		_, _ = io.Copy(io.Discard, os.Stdin)
		complete.Store(true)
	}()
	return dns.ActivateAndServe(nil, conn, dns.HandlerFunc(func(w dns.ResponseWriter, query *dns.Msg) {
		q, reply := query.Question[0], new(dns.Msg).SetReply(query)
		reply.Authoritative = true
		asking := slices.Index(pods, w.RemoteAddr().(*net.UDPAddr).IP.String())
		for i, ip := range pods {
			pod := fmt.Sprintf("parley-%d.%s", i, headless)
			for _, text := range []string{headless + " A " + ip, pod + " A " + ip, "_gossip._tcp." + headless + " SRV 0 0 7946 " + pod} {
				if rr, _ := dns.NewRR(text); rr.Header().Name == q.Name && rr.Header().Rrtype == q.Qtype && (complete.Load() || i/2 == asking/2) {
					reply.Answer = append(reply.Answer, rr)
				}
			}
		}
		_ = w.WriteMsg(reply)
	}))
}

// The pods use the arguments, ports and probes of deploy/kubernetes/parley.yaml. Their volumes already hold
// identities, because an invitation would introduce the pods to each other.
func TestFourPodsThatMeetInPairs(t *testing.T) {
	testwait.LongOnly(t)
	t.Parallel()
	hosts := harness.Hosts(t, 5, "unshare", "mount")
	pods, server := hosts[:4], hosts[4]
	names := harness.Launch(t, harness.Self(t, server, "dns", []string{pods[0].IP, pods[1].IP, pods[2].IP, pods[3].IP}))
	names.Await("serving")

	admin, manifest := newMachine(t), readFile(t, "../../../deploy/kubernetes/parley.yaml")
	resolver := writeFile(t, admin.Dir+"/resolv.conf", "search shop.svc.cluster.test svc.cluster.test cluster.test\noptions ndots:5\nnameserver "+server.IP+"\n")
	inPod := []string{"--mount", "sh", "-c", `mount --bind "$0" /etc/resolv.conf && exec "$@"`, resolver}
	if out, err := server.Command("unshare", append(inPod, "true")...).CombinedOutput(); err != nil {
		t.Skipf("cannot give a process a private resolv.conf: %v: %s", err, out)
	}
	var agents []*harness.Process
	var machines []*harness.Machine
	for i, pod := range pods {
		m := newMachine(t)
		m.Host, m.Env = pod, append(m.Env, "PARLEY_PROFILE=lan", "PARLEY_PRINT=on", "GODEBUG=netdns=go")
		own := strings.NewReplacer("file:", "file:"+m.Dir, "$(POD_NAMESPACE)", "shop", "$(POD_IP)", pod.IP, "=/", "="+m.Dir+"/").Replace(manifest)
		own = strings.Replace(own, "- --outbox-at=", "# ", 1) // the pairs are not a majority of the same servers
		admitOnly(t, pod, manifest)
		if i < 2 { // one pair uses the SRV records
			own = strings.Replace(own, "--retry-join=parley", "--retry-join=dns+srv://_gossip._tcp.parley", 1)
		}
		name := fmt.Sprint("parley-", i)
		admin.Parley("ca", "issue", "--init", "--out", m.Dir+"/data", name).End(0)
		m.Start("mv", "data/"+name, "data/identity").End(0)
		args := append(slices.Clone(inPod), harness.Build(t), "agent")
		for _, arg := range regexp.MustCompile(`- (--\S+)`).FindAllStringSubmatch(own, -1) {
			args = append(args, arg[1])
		}
		agents = append(agents, m.Start("unshare", args...))
		machines = append(machines, m)
	}
	get := browser(t, server)
	allAnswer := func(path, want string) {
		t.Helper()
		for i, pod := range pods {
			agents[i].Until(path+" has "+want, harness.Paced(func() bool { return strings.Contains(get("http://"+pod.IP+":7949"+path), want) }))
		}
	}
	allAnswer("/metrics", `parley_members{status="alive"} 2`)
	for _, probe := range regexp.MustCompile(`httpGet: \{path: (\S+),`).FindAllStringSubmatch(manifest, -1) {
		allAnswer(probe[1], "200 OK")
	}
	names.EndOfInput()
	allAnswer("/metrics", `parley_members{status="alive"} 4`)
	machines[0].Parley("send", "parley-3", "through the one port").End(0)
}

// admitOnly closes all TCP ports of a pod that the manifest does not list.
func admitOnly(t *testing.T, pod *harness.Host, manifest string) {
	t.Helper()
	h := &host{Host: pod}
	for _, port := range regexp.MustCompile(`containerPort: (\d+)\}`).FindAllStringSubmatch(manifest, -1) {
		h.iptables(t, "-A", "INPUT", "-p", "tcp", "--dport", port[1], "-j", "ACCEPT")
	}
	h.iptables(t, "-A", "INPUT", "-i", "eth0", "-p", "tcp", "--syn", "-j", "DROP")
}

func TestMulticastDiscovery(t *testing.T) {
	testwait.LongOnly(t)
	t.Parallel()
	hosts := harness.Hosts(t, 2)
	var machines []*harness.Machine
	for _, h := range hosts {
		h.AddIPv6()
		m := newMachine(t)
		m.Host, m.Env = h, append(m.Env, "PARLEY_INSECURE=true", "PARLEY_CLUSTER=lab", "PARLEY_PRINT=on")
		m.Start("ip", "route", "del", "default").End(0) // a network without a router
		machines = append(machines, m)
	}
	// Four clusters share the network, and only their seeds keep them apart.
	clusters := map[string][]*harness.Agent{}
	for i, a := range []struct {
		cluster string
		host    int
		ip      string
	}{
		{"four", 0, hosts[0].IP}, {"six", 0, hosts[0].IP6}, {"local", 0, "127.0.0.1"}, {"single", 1, hosts[1].IP},
		{"four", 1, hosts[1].IP}, {"six", 1, hosts[1].IP6}, {"local", 0, "127.0.0.1"},
	} {
		clusters[a.cluster] = append(clusters[a.cluster],
			machines[a.host].Agent(fmt.Sprint("node", i), "--bind", net.JoinHostPort(a.ip, "0"), "--retry-join", "mdns://"+a.cluster))
	}
	for name, agents := range clusters {
		agents[0].WaitStatus("alive", agents[len(agents)-1].Name)
		if members := agents[0].Members(); len(members) != len(agents) {
			t.Errorf("cluster %s has members %v, want only its own agents", name, members)
		}
	}
	testwait.For(t, "a command without an agent finds a node", harness.Paced(func() bool {
		return machines[0].Parley("send", "--insecure", "--join", "mdns://single", "node3", "hello").Wait() == 0
	}))
	clusters["single"][0].Interrupt()
	clusters["single"][0].End(0)
}
