//go:build integration && unix

package main

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"math/big"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/testutil/freeport"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

// issued creates a CA and the given identities in the host's directory.
func (h *host) issued(names ...string) {
	h.t.Helper()
	h.must(append([]string{"ca", "issue", "--init"}, names...)...)
}

// secured starts an agent with the identity of that name.
func (h *host) secured(name string, args ...string) *node {
	h.t.Helper()
	return h.agent(name, append([]string{"--identity", name}, args...)...)
}

// Agents with identities form a cluster and reload their certificates.
func TestSecuredCluster(t *testing.T) {
	h := newHost(t)
	h.issued("node1", "node2")
	one := h.secured("node1", "--bind", "0.0.0.0:0", "--advertise", "127.0.0.1")
	h.secured("node2", "--join", one.addr)
	h.awaitStatus("node1", "node2", "alive")
	h.must("send", "--agent", "node1", "node2", "hello")
	h.must("send", "--join", one.addr, "--identity", "node1", "node2", "hello") // also while node1 runs

	var info struct {
		Identity struct {
			Serial string
			Until  time.Time
			Keys   []string
		}
		Insecure bool
	}
	if err := json.Unmarshal([]byte(h.must("info", "--agent", "node1", "--json")), &info); err != nil {
		t.Fatal(err)
	}
	if info.Insecure || len(info.Identity.Keys) != 1 || time.Until(info.Identity.Until) < 364*24*time.Hour {
		t.Errorf("got info %+v, want a secured node with one key and a certificate valid for a year", info)
	}

	// A new certificate takes effect without a restart.
	h.must("ca", "issue", "node1")
	one.signal(syscall.SIGHUP)
	one.awaitStderr("reloaded the identity")
	if out := h.must("info", "--agent", "node1", "--json"); strings.Contains(out, info.Identity.Serial) {
		t.Errorf("the old certificate is in use: %s", out)
	}
	// An invalid certificate is ignored.
	if err := os.WriteFile(filepath.Join(h.dir, "node1", "node.crt"), []byte("x"), 0o644); err != nil {
		t.Fatal(err)
	}
	one.signal(syscall.SIGHUP)
	one.awaitStderr("keeping the current one")
	h.must("send", "--agent", "node1", "node2", "hello")
}

// Plain endpoints, HTTP and file transfer are off by default in a secured cluster.
func TestSecuredClusterDisablesExtraEndpoints(t *testing.T) {
	h := newHost(t)
	h.issued("node1", "node2")
	one := h.secured("node1")
	h.secured("node2", "--join", one.addr, "--plain", "on", "--http", "127.0.0.1:0", "--files", h.dir)
	path, _ := h.noise("noise", 10)
	for name, on := range map[string]bool{"node1": false, "node2": true} {
		if url := h.httpOf(name).url; (url != "") != on {
			t.Errorf("%s: got gateway %q, want enabled = %v", name, url, on)
		}
		if out := h.do("addr", "--agent", name, name).out; (out != "") != on {
			t.Errorf("%s: got plain endpoints %q, want enabled = %v", name, out, on)
		}
	}
	h.fails(7, []string{"does not accept files", "--files"}, "cp", "--agent", "node2", path, "node1:")
	h.must("cp", "--agent", "node1", path, "node2:copy")
}

// No secret appears in the debug log, in the output or errors of verbs, or in HTTP responses.
func TestSecretsAreNotRevealed(t *testing.T) {
	h := newHost(t)
	h.issued("node1", "node2")
	var secrets, outputs []string
	hide := func(files ...string) {
		t.Helper()
		for _, file := range files {
			b, err := os.ReadFile(file)
			if err != nil {
				t.Fatal(err)
			}
			found := false
			for line := range strings.Lines(string(b)) {
				if line = strings.TrimSpace(line); len(line) > 20 && !strings.HasPrefix(line, "-") && !strings.HasPrefix(line, "#") {
					secrets, found = append(secrets, line), true
				}
			}
			if !found {
				t.Fatalf("%s has no secret", file)
			}
		}
	}
	in := func(names ...string) string { return filepath.Join(append([]string{h.dir}, names...)...) }
	hide(in("ca", "ca.key"), in("node1", "node.key"), in("node2", "node.key"), in("node1", "gossip.key"))
	one := h.secured("node1", "--log-level", "debug", "--http", "127.0.0.1:0")
	two := h.secured("node2", "--log-level", "debug", "--join", one.addr)
	h.awaitStatus("node1", "node2", "alive")
	w := h.httpOf("node1")
	secrets = append(secrets, w.token)
	for _, verb := range []string{
		"info", "info --json", "members --json", "addr node1 --all --json", "ping node2 --count 1", "send node2 x", "request node2 x", "broadcast x", "send nobody x",
		"keys list", "keys list --json", "keys add", "keys rotate", "keys use 12345678", "ca show node1", "ca issue node1",
		"agent --name node9 --identity node1", "agent --identity node2 --key-file node1/node.key", "agent --name node9 --key-file node1/node.key", "agent --name node9 --http 127.0.0.1:0 --http-token-file node1/node.key",
	} {
		if strings.HasPrefix(verb, "keys") || !strings.HasPrefix(verb, "ca") && !strings.HasPrefix(verb, "agent") {
			verb += " --agent node1"
		}
		r := h.do(strings.Fields(verb)...)
		outputs = append(outputs, r.out, r.err)
	}
	for _, path := range []string{"/v1/info", "/v1/members", "/v1/nothing", "/v1/members?token=" + w.token} {
		for _, token := range []string{w.token, "wrong"} {
			resp := (&web{t: t, url: w.url, token: token, client: w.client}).open("GET", path, "")
			b, err := io.ReadAll(resp.Body)
			if err != nil {
				t.Fatal(err)
			}
			outputs = append(outputs, fmt.Sprint(resp.Header), string(b))
		}
	}
	hide(in("node1", "gossip.key"), in("node1", "node.key")) // the rotated and reissued keys
	one.signal(syscall.SIGHUP)
	one.awaitStderr("reloaded the identity")
	for _, n := range []*node{one, two} {
		n.signal(syscall.SIGTERM)
		n.wantExit(0)
		if !strings.Contains(n.errOut.String(), "DEBUG") {
			t.Errorf("%s wrote no debug log", n.name)
		}
		outputs = append(outputs, n.out.String(), n.errOut.String())
	}
	for _, text := range outputs {
		for _, secret := range secrets {
			if at := strings.Index(text, strings.TrimRight(secret, "=")); at >= 0 {
				t.Errorf("a secret is in ...%s", text[max(0, at-200):at])
			}
		}
	}
}

func TestListenersSeeWhetherTheSenderIsProven(t *testing.T) {
	h := newHost(t)
	h.issued("node1", "node2")
	one := h.secured("node1")
	h.secured("node2", "--join", one.addr, "--data-dir", "data")
	open := h.agent("open")
	listeners := map[string]*process{"node1": h.listen("node1", "--json"), "open": h.listen("open", "--json")}
	h.must("push", "--agent", "node2", "node1", "x")
	h.must("send", "--agent", "node2", "node1", "x")
	h.must("send", "--agent", "node2", "--outbox", "node1", "x")
	h.must("broadcast", "--agent", "node2", "x")
	for _, kind := range []string{"push", "send", "outbox", "broadcast"} {
		eventually(t, "a "+kind, func() bool {
			return strings.Contains(listeners["node1"].out.String(), `"kind":"`+kind+`"`)
		})
	}
	if out := listeners["node1"].out.String(); strings.Count(out, `"from":"node2","proven":true`) != 4 {
		t.Errorf("secured node: got %s, want 4 proven messages from node2", out)
	}
	h.listen("node2", "--exec", `printf %s "$PARLEY_FROM $PARLEY_PROVEN"`)
	if got := h.must("request", "--agent", "node1", "node2", "x"); got != "node1 yes" {
		t.Errorf("the command got %q, want node1 yes", got)
	}
	h.must("send", "--join", open.addr, "--cluster", filepath.Base(h.dir), "--profile", "lan", "open", "x")
	listeners["open"].awaitStdout(`"kind":"send"`)
	if out := listeners["open"].out.String(); strings.Contains(out, "proven") {
		t.Errorf("unsecured node: got %s, want no proven field", out)
	}
}

// sp, expose and bridge authenticate as their agent's node.
func TestSPWithSecuredAgents(t *testing.T) {
	h := newHost(t)
	h.issued("node1", "node2")
	one := h.secured("node1")
	h.secured("node2", "--join", one.addr)
	asks := func(want string, args ...string) {
		t.Helper()
		if got := h.must(append([]string{"sp", "req", "-D", "x", "--send-timeout", "1m", "--dial"}, args...)...); got != want+"\n" {
			t.Errorf("%v: %q, want %q", args, got, want)
		}
	}
	who := h.start("", "sp", "rep", "--agent", "node1", "--listen", "who", "--exec", `printf %s "$PARLEY_FROM"`)
	if url := who.awaitURL(); !strings.HasPrefix(url, "tls+tcp://") {
		t.Errorf("got URL %s, want tls+tcp", url)
	}
	asks("node2", "who", "--agent", "node2")

	program := "tcp://" + freeport.Addr(t)
	h.start("", "sp", "rep", "--listen", program, "--data", "pong").awaitURL()
	h.start("", "expose", "--agent", "node1", "--pattern", "rep", "--listen", program, "answers").awaitStderr("offering answers")
	asks("pong", "answers", "--agent", "node2")

	front := "tcp://" + freeport.Addr(t)
	h.start("", "bridge", "--agent", "node2", "--pattern", "rep", "--listen", front, "--to", "who").awaitStdout(front)
	asks("node2", front)
}

// Every invalid identity gives exit code 8 and a command to run.
func TestBadIdentities(t *testing.T) {
	h := newHost(t)
	h.issued("node1", "node2")
	h.must("ca", "init", "--dir", "other")
	h.must("ca", "issue", "--ca", "other", "--out", "elsewhere", "node1")
	move := func(from, to string) {
		b, err := os.ReadFile(filepath.Join(h.dir, from))
		if err == nil {
			err = os.WriteFile(filepath.Join(h.dir, to), b, 0o600)
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	agent := func(words []string, args ...string) {
		t.Helper()
		h.fails(8, words, append([]string{"agent"}, args...)...)
	}
	agent([]string{"0.0.0.0:0", "parley init node9 --bind 0.0.0.0:0", "parley ca invite node9", "--insecure"}, "--name", "node9", "--bind", "0.0.0.0:0")
	agent([]string{"gossip key"}, "--name", "node9", "--bind", ":0", "--key-file", "ca/gossip.key")
	agent([]string{"node1", "parley ca issue node9"}, "--name", "node9", "--identity", "node1")
	agent([]string{"--cluster"}, "--cluster", "mars", "--identity", "node1")
	agent([]string{"parley ca issue node3"}, "--identity", "node3")

	move("elsewhere/node1/ca.crt", "node1/ca.crt")
	agent([]string{"ca.crt", "parley ca issue node1"}, "--identity", "node1")
	move("ca/ca.crt", "node1/ca.crt")
	move("node2/node.key", "node1/node.key")
	agent([]string{"node.key", "parley ca issue node1"}, "--identity", "node1")
	h.must("ca", "revoke", "node2")
	move("ca/revoked", "node2/revoked")
	agent([]string{"revoked"}, "--identity", "node2")
	h.fails(1, []string{"revoked"}, "ca", "issue", "node2")
	for _, secret := range []string{"elsewhere/node1/gossip.key", "elsewhere/node1/node.key"} {
		if err := os.Chmod(filepath.Join(h.dir, secret), 0o644); err != nil {
			t.Fatal(err)
		}
		agent([]string{"chmod 600 " + secret}, "--identity", "elsewhere/node1")
	}
	h.fails(1, []string{"chmod 600 elsewhere/node1/gossip.key"}, "agent", "--name", "node9", "--key-file", "elsewhere/node1/gossip.key")
	config := filepath.Join(h.dir, "parley.toml")
	if err := errors.Join(os.WriteFile(config, []byte("key = \"x\"\n"), 0o600), os.Chmod(config, 0o644)); err != nil {
		t.Fatal(err)
	}
	h.fails(1, []string{"chmod 600 parley.toml"}, "agent", "--name", "node9", "--config", "parley.toml")
}

// Following the advice of an error repairs the identity.
func TestHintsForIdentities(t *testing.T) {
	h := newHost(t)
	h.issued("node1", "node2")
	h.must("ca", "issue", "--out", "etc", "node1")
	write := func(file, text string) {
		t.Helper()
		if err := os.WriteFile(filepath.Join(h.dir, file), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	agent := func(dir string, words ...string) {
		t.Helper()
		h.fails(8, words, "agent", "--identity", dir)
	}
	// "parley ca issue" does not repair these files, so the advice differs.
	write("node1/gossip.key", "x")
	agent("node1", "node1/gossip.key", "copy it from another node")
	write("node2/policy", "node:node1 sends orders")
	agent("node2", "node2/policy: line 1", "correct that file")

	// "parley ca issue" names its directories after the node, but the identity may be in a different directory.
	write("etc/node1/node.key", "x")
	agent("etc/node1", `"parley ca issue --out etc node1"`)
	if err := os.Rename(filepath.Join(h.dir, "etc", "node1"), filepath.Join(h.dir, "etc", "identity")); err != nil {
		t.Fatal(err)
	}
	agent("etc/identity", `"parley ca issue node1 && cp node1/node.* etc/identity"`)
	h.must("ca", "issue", "node1")
	for _, err := range []error{
		os.Rename(filepath.Join(h.dir, "node1", "node.crt"), filepath.Join(h.dir, "etc", "identity", "node.crt")),
		os.Rename(filepath.Join(h.dir, "node1", "node.key"), filepath.Join(h.dir, "etc", "identity", "node.key")),
		os.Remove(filepath.Join(h.dir, "etc", "identity", "gossip.key")),
	} {
		if err != nil {
			t.Fatal(err)
		}
	}
	agent("etc/identity", "etc/identity/gossip.key", "copy it from another node") // the other files are valid again
	agent("etc/node3", `"parley ca issue --out etc node3"`)
}

// Renewal keeps a node's revocations and policy.
func TestRenewalKeepsWhatTheNodeHas(t *testing.T) {
	h := newHost(t)
	h.issued("node1", "node2")
	write := func(file, text string) {
		t.Helper()
		if err := os.WriteFile(filepath.Join(h.dir, file), []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	has := func(file, want string) {
		t.Helper()
		if b, err := os.ReadFile(filepath.Join(h.dir, file)); err != nil || string(b) != want {
			t.Errorf("%s has %q, %v; want %q", file, b, err, want)
		}
	}
	const own, given = "node:bank send *\n", "node:* * *\n"
	write("node1/revoked", "# ours\nnode:mallory # a stolen laptop\nnode:eve")
	write("node1/policy", own)
	write("ca/revoked", "# all of them\nnode:mallory\nnode:trudy # left\n")
	write("ca/policy", given)
	r := h.do("ca", "issue", "node1", "node2")
	if r.code != 0 || strings.Count(r.err, "differs from ca/policy") != 1 || !strings.Contains(r.err, "node1/policy") {
		t.Errorf("got exit code %d, %s; want 0 and one warning about node1/policy", r.code, r.err)
	}
	has("node1/revoked", "# ours\nnode:mallory # a stolen laptop\nnode:eve\nnode:trudy # left\n")
	has("node1/policy", own)
	has("node2/revoked", "# all of them\nnode:mallory\nnode:trudy # left\n")
	has("node2/policy", given)

	// An empty file may have lost entries, so it is not refilled.
	write("node2/revoked", "")
	h.fails(1, []string{"node2/revoked is empty"}, "ca", "issue", "node2")
	// A node that its own file revokes gets no certificate.
	write("node2/revoked", "node:node2 # lost")
	h.fails(1, []string{"node2 is revoked", "node2/revoked"}, "ca", "issue", "node2")
}

func TestInsecureAgentWarns(t *testing.T) {
	h := newHost(t)
	one := h.agent("node1", "--bind", "0.0.0.0:0", "--advertise", "127.0.0.1", "--insecure", "--profile", "local")
	one.awaitStderr("INSECURE")
	one.Await("--join " + one.addr + " --cluster " + filepath.Base(h.dir) + " --profile local .*--insecure$")
	if out := h.must("info"); !strings.Contains(out, "INSECURE") {
		t.Errorf("info lacks INSECURE: %s", out)
	}
}

func TestCACommands(t *testing.T) {
	h := newHost(t)
	h.env = append(h.env, "PARLEY_CLUSTER=")
	h.must("ca", "init", "--cluster", "shop")
	key, err := os.ReadFile(filepath.Join(h.dir, "ca", "ca.key"))
	if err != nil {
		t.Fatal(err)
	}
	h.fails(1, []string{"already"}, "ca", "init", "--cluster", "shop")
	if again, err := os.ReadFile(filepath.Join(h.dir, "ca", "ca.key")); err != nil || string(again) != string(key) {
		t.Errorf("the CA's key was replaced: %v", err)
	}
	h.must("ca", "issue", "--tag", "role=db", "--days", "3", "--key-type", "p256", "node1")
	for _, file := range []string{"ca/ca.key", "ca/gossip.key", "node1/node.key", "node1/gossip.key"} {
		info, err := os.Stat(filepath.Join(h.dir, file))
		if err != nil || info.Mode().Perm() != 0o600 {
			t.Errorf("%s: got %v, %v; want mode 0600", file, info, err)
		}
	}
	if out := h.must("ca", "show", "node1"); !strings.Contains(out, "node1") || !strings.Contains(out, "shop") || !strings.Contains(out, "role=db") || !strings.Contains(out, "2 days") {
		t.Errorf("ca show printed %s, want the name, cluster, tag and remaining days", out)
	}
	h.fails(1, []string{"ca init"}, "ca", "issue", "--ca", "nowhere", "node1")
	h.fails(1, []string{"CA's directory"}, "ca", "issue", "ca")
	h.fails(1, []string{"serial:"}, "ca", "revoke", "no name")

	// Repeating --init keeps the existing CA.
	h.must("ca", "issue", "--init", "--ca", "new", "--out", "nodes", "node1")
	h.must("ca", "issue", "--init", "--ca", "new", "--out", "nodes", "node1", "node2")
	// A CA does not overwrite an identity from another CA.
	h.fails(1, []string{"another CA"}, "ca", "issue", "--out", "nodes", "node1")
	first := h.secured("node1", "--identity", "nodes/node1")
	h.must("send", "--join", first.addr, "--identity", "nodes/node2", "node1", "hello")
}

// The CA of an external PKI has no cluster name, so --cluster is required.
func TestOwnPKI(t *testing.T) {
	h := newHost(t)
	h.env = append(h.env, "PARLEY_CLUSTER=")
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	template := &x509.Certificate{
		SerialNumber: big.NewInt(7), Subject: pkix.Name{CommonName: "Example Inc."}, NotAfter: time.Now().Add(time.Hour),
		IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign,
	}
	cert, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		t.Fatal(err)
	}
	secret, err := x509.MarshalECPrivateKey(key)
	if err != nil {
		t.Fatal(err)
	}
	pki := filepath.Join(h.dir, "pki")
	for _, err := range []error{
		os.Mkdir(pki, 0o700),
		os.WriteFile(filepath.Join(pki, "ca.crt"), pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: cert}), 0o644),
		os.WriteFile(filepath.Join(pki, "ca.key"), pem.EncodeToMemory(&pem.Block{Type: "EC PRIVATE KEY", Bytes: secret}), 0o600),
	} {
		if err != nil {
			t.Fatal(err)
		}
	}
	h.fails(1, []string{"--cluster"}, "ca", "init", "--dir", "pki")
	h.must("ca", "init", "--dir", "pki", "--cluster", "shop")
	h.fails(1, []string{"already"}, "ca", "init", "--dir", "pki", "--cluster", "shop")
	h.must("ca", "issue", "--ca", "pki", "--cluster", "shop", "node1", "node2")
	one := h.secured("node1")
	h.must("send", "--join", one.addr, "--identity", "node2", "node1", "hello")
	if out := h.must("ca", "show", "node1"); !strings.Contains(out, "Example Inc.") || !strings.Contains(out, "shop") {
		t.Errorf("ca show printed %s, want the issuer and the cluster", out)
	}
}

// securedTrio starts a cluster of three secured agents.
func (h *host) securedTrio() (one, two, three *node) {
	h.t.Helper()
	h.issued("node1", "node2", "node3")
	one = h.secured("node1")
	two = h.secured("node2", "--join", one.addr)
	three = h.secured("node3", "--join", one.addr)
	h.awaitStatus("node2", "node3", "alive")
	return one, two, three
}

// gossipKey returns the contents of a secured node's gossip key file.
func (h *host) gossipKey(name string) string {
	h.t.Helper()
	b, err := os.ReadFile(filepath.Join(h.dir, name, "gossip.key"))
	if err != nil {
		h.t.Fatal(err)
	}
	return string(b)
}

func TestGossipKeysRotateWhileNodesRun(t *testing.T) {
	h := newHost(t)
	one, two, three := h.securedTrio()
	key := h.gossipKey
	leave := func(n *node) {
		t.Helper()
		n.signal(syscall.SIGTERM)
		n.wantExit(0)
		h.awaitStatus("node1", n.name, "left")
	}
	first := key("node1")
	if out := h.must("keys", "rotate", "--agent", "node2"); strings.Count(out, "alive") != 3 {
		t.Errorf("rotate printed %s, want 3 live nodes", out)
	}
	second := key("node1")
	if second == first || key("node2") != second || key("node3") != second {
		t.Error("the nodes do not have the same new key")
	}
	h.fails(8, []string{"locked out", "in use"}, "keys", "remove", "--agent", "node1", strings.Fields(h.must("keys", "list", "--agent", "node1"))[5])
	h.fails(1, []string{"12345678"}, "keys", "use", "--agent", "node1", "12345678")

	// An absent node adopts the new key when it returns.
	leave(three)
	h.must("keys", "rotate", "--agent", "node1")
	third := key("node1")
	if key("node3") != second {
		t.Fatal("node3 got a key while it was away")
	}
	three = h.secured("node3", "--join", one.addr)
	eventually(t, "node3 takes the new key", func() bool { return key("node3") == third })
	if key("node1") != third || key("node2") != third {
		t.Error("an old key came back")
	}

	// So does a node that had received the new key, but left before the switch to it.
	h.must("keys", "add", "--agent", "node1")
	ids := strings.Fields(h.must("keys", "list", "--agent", "node1"))[5:7]
	leave(three)
	h.must("keys", "use", "--agent", "node1", ids[1])
	h.must("keys", "remove", "--agent", "node1", ids[0])
	third = key("node1")
	three = h.secured("node3", "--join", one.addr)
	eventually(t, "node3 uses the new key", func() bool { return key("node3") == third })

	// The returning nodes may be the majority.
	leave(two)
	leave(three)
	h.must("keys", "rotate", "--agent", "node1")
	third = key("node1")
	h.secured("node2", "--join", one.addr)
	h.secured("node3", "--join", one.addr)
	eventually(t, "both use the new key", func() bool { return key("node2") == third && key("node3") == third })
	if key("node1") != third {
		t.Error("an old key came back")
	}
}

// A node that was just revoked gets no new gossip key.
func TestGossipKeysAfterRevocation(t *testing.T) {
	h := newHost(t)
	h.securedTrio()
	key := h.gossipKey
	old := key("node1")
	h.must("ca", "revoke", "node3")
	for _, name := range []string{"node1", "node2"} {
		b, err := os.ReadFile(filepath.Join(h.dir, "ca", "revoked"))
		if err == nil {
			err = os.WriteFile(filepath.Join(h.dir, name, "revoked"), b, 0o644)
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	h.must("keys", "rotate", "--agent", "node1")
	if key("node1") == old || key("node2") != key("node1") || key("node3") != old {
		t.Error("node3 was revoked and got a new key, or the others got none")
	}
	h.fails(8, []string{"node3"}, "send", "--agent", "node1", "node3", "hello")

	// node3 reports that it is rejected, not that the others have failed.
	h.awaitStatus("node3", "node1", "failed")
	eventually(t, "node3 knows that it is refused", func() bool { return strings.Contains(h.must("info", "--agent", "node3"), "REFUSED") })
	h.fails(8, []string{"NOT DELIVERED", "rejects this node's certificate", "it is revoked", "parley ca issue"}, "send", "--agent", "node3", "node1", "hello")
}

// A node that only some members have revoked blocks a rotation, and the error mentions the "revoked" file.
func TestGossipKeysWhileRevokedBySome(t *testing.T) {
	testwait.LongOnly(t)
	h := newHost(t)
	h.issued("node1", "node2", "node3")
	one := h.secured("node1")
	h.secured("node2", "--join", one.addr)
	h.secured("node3", "--join", one.addr)
	h.awaitStatus("node1", "node2", "alive")
	h.awaitStatus("node2", "node3", "alive")
	if err := os.WriteFile(filepath.Join(h.dir, "node1", "revoked"), []byte("node:node3\n"), 0o644); err != nil {
		t.Fatal(err)
	}
	h.fails(8, []string{"node2", `check that the "revoked" file is the same on every node.`}, "keys", "rotate", "--agent", "node1")
}

// A node with the wrong credentials gets exit code 8 and the reason.
func TestWrongCredentials(t *testing.T) {
	h := newHost(t)
	h.issued("node1", "node2")
	h.must("ca", "init", "--dir", "other")
	h.must("ca", "issue", "--ca", "other", "--out", "elsewhere", "node2")
	h.must("keygen", "--out", "key")
	h.must("keygen", "--out", "key2")
	secured, keyed, open := h.secured("node1"), h.agent("node3", "--key-file", "key"), h.agent("node4")
	for _, c := range []struct {
		at    *node
		words string
		flags []string
	}{
		{secured, "authority", []string{"--identity", "elsewhere/node2"}},
		{secured, "certificate", nil},
		{secured, "certificate", []string{"--key-file", "key"}},
		{keyed, "certificate", []string{"--identity", "node2"}},
		{keyed, "key", []string{"--key-file", "key2"}},
		{keyed, "key", nil},
		{open, "certificate", []string{"--identity", "node2"}},
		{open, "key", []string{"--key-file", "key"}},
	} {
		h.fails(8, []string{c.words, "NOT DELIVERED", c.at.addr}, append([]string{"send", "--join", c.at.addr, c.at.name, "hello"}, c.flags...)...)
	}
}
