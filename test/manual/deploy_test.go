//go:build integration

package manual

import (
	"encoding/json"
	"encoding/xml"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/freeport"
	"github.com/parley-mesh/parley/test/manual/internal/clipboard"
	"github.com/parley-mesh/parley/test/tools/harness"
)

// These tests run the commands from the Compose and Kubernetes files as local processes, so they need no Docker engine.

func needLinux(t *testing.T) {
	t.Helper()
	if runtime.GOOS != "linux" {
		t.Skip("the containers run on Linux")
	}
}

// captures returns the first capture group of each match of pattern. It fails the test if there is no match.
func captures(t *testing.T, pattern, text string) (all []string) {
	t.Helper()
	for _, found := range regexp.MustCompile(pattern).FindAllStringSubmatch(text, -1) {
		all = append(all, found[1])
	}
	if len(all) == 0 {
		t.Fatalf("no %s in:\n%s", pattern, text)
	}
	return all
}

func TestComposeCommands(t *testing.T) {
	needLinux(t)
	t.Parallel()
	s, seed := machines{}.add(t, "engine"), freeport.Addr(t)
	file := strings.NewReplacer("node1,node2,node3", seed, `"--seed", "node1"`, `"--seed", "`+seed+`"`).Replace(readPage(t, "docker-compose.yml"))
	node, authority, _ := strings.Cut(file, "\nservices:")
	start := func(service, volume, bind string) *harness.Process {
		service = strings.ReplaceAll(service, "/identity", filepath.Join(s.Dir, volume))
		service = strings.Replace(service, "DATA_DIR: /data", "DATA_DIR: "+filepath.Join(s.Dir, volume+"-data"), 1)
		env := []string{"PARLEY_BIND=" + bind}
		for _, variable := range captures(t, `(PARLEY_\w+: \S+)`, service) {
			env = append(env, strings.Replace(variable, ": ", "=", 1))
		}
		var args []string
		s.must(json.Unmarshal([]byte(captures(t, `command: (.*)`, service)[0]), &args))
		return s.Start("env", slices.Concat(env, []string{"parley"}, args)...)
	}

	for range 2 { // every "docker compose up" runs the setup service again
		setup := start(authority, ".", seed)
		setup.End(0)
		if clipboard.Invitation.MatchString(setup.Out() + setup.Err()) {
			t.Error("the container's log contains an invitation")
		}
	}
	info, err := os.Stat(filepath.Join(s.Dir, "node2", "invitation"))
	s.must(err)
	if info.Mode().Perm() != 0o600 {
		t.Errorf("the invitation file has mode %v, want 0600", info.Mode())
	}
	start(node, "node1", seed).Await("parley agent node1")
	start(node, "node2", "127.0.0.1:0").Await("joined")
	start(node, "node3", "127.0.0.1:0").Await("joined")
	s.Parley("ping", "--agent", "node3", "--count", "1", "node2").End(0)
	s.Parley("send", "--agent", "node3", "--outbox", "node2", "needs a data directory").End(0)
}

// A pod simulates a Kubernetes pod with local processes. A temporary directory stands in for its volumes.
type pod struct {
	*shell
	manifest string
}

func newPod(t *testing.T, file, name, addr, service string) pod {
	s := machines{}.add(t, name)
	return pod{s, strings.NewReplacer(
		"parley.$(POD_NAMESPACE).svc", service,
		"$(POD_NAME)", name,
		"$(POD_IP)", addr,
		"[::]:7949", "127.0.0.1:0",
		"--socket-group=65532", fmt.Sprint("--socket-group=", os.Getgid()),
		"=/", "="+s.Dir+"/",
		"file:/", "file:"+s.Dir+"/",
		"value: /", "value: "+s.Dir+"/",
	).Replace(readPage(t, "deploy/kubernetes/"+file))}
}

// container returns the part of the manifest that describes the named container.
func (p pod) container(name string) string {
	return captures(p.t, `(?m)^ {8}- name: `+name+`\b.*\n((?: {10}.*\n)+)`, p.manifest)[0]
}

// exec runs a command with the environment variables of a container.
func (p pod) exec(container string, command ...string) *harness.Process {
	var env []string
	for _, variable := range regexp.MustCompile(`name: (\w+), value: ([^}]+)`).FindAllStringSubmatch(p.container(container), -1) {
		env = append(env, variable[1]+"="+variable[2])
	}
	return p.Start("env", append(env, command...)...)
}

func (p pod) run(container string) *harness.Process {
	args := captures(p.t, `(?m)^ +- ([^{\s]\S*)$`, p.container(container))
	if args[0] == "agent" && strings.Contains(p.container(container), "{name: ca,") {
		p.t.Error("an agent's container mounts the CA volume")
	}
	return p.exec(container, append([]string{"parley"}, args...)...)
}

// caCommand returns the "parley ca" command that the container guide runs through kubectl and whose arguments start
// with prefix.
func caCommand(t *testing.T, prefix string) string {
	return captures(t, `-c authority -- (parley ca `+prefix+`[^|;<\n]*)`, readPage(t, "docs/operations/containers.md"))[0]
}

// join writes the invitation where the pod's Secret would be mounted, starts the agent and waits until it has joined.
func (p pod) join(invitation string) {
	p.save(captures(p.t, `mountPath: (\S+), subPath`, p.manifest)[0], invitation)
	p.run("parley").Await("member joined")
}

func TestKubernetesCommands(t *testing.T) {
	needLinux(t)
	t.Parallel()
	service := freeport.Addr(t)
	first := newPod(t, "authority.yaml", "parley-first-0", service, service)
	first.run("setup").End(0)
	first.Start("chmod", "-R", "g+rw", "ca", "data").End(0) // Kubernetes may do this for fsGroup when the pod restarts
	first.run("setup").End(0)
	authority := first.run("authority")
	agent := first.run("parley")
	first.follow(step{command: "parley info --ready", comment: repeatMark})

	issuer := newPod(t, "parley.yaml", "parley-0", "127.0.0.1:0", service)
	issuer.join(first.exec("authority", "sh", "-c", caCommand(t, "invite --issuer"), "invite", "parley-0").End(0))
	publish := caCommand(t, "policy")
	first.exec("authority", "sh", "-c", "printf 'tag:role=worker send default\\nnode:* enter,offer *\\n' | "+publish).End(0)
	var secret string
	for i := range 2 {
		worker := newPod(t, "workers.yaml", fmt.Sprint("worker-5d8f-", i), "127.0.0.1:0", service)
		if secret == "" {
			secret = first.exec("authority", "sh", "-c", caCommand(t, "invite --tag")).End(0)
		}
		worker.join(secret)
		worker.follow(step{command: "parley ping --count 1 parley-0", comment: repeatMark})
		first.exec("authority", "sh", "-c", fmt.Sprintf("parley send --wait worker-5d8f-%d hello 2>&1 | grep policy", i)).End(0)
	}

	list := first.exec("authority", "sh", "-c", caCommand(t, "list")).End(0)
	want := []string{"parley-0 ... alive, issuer", "...", "worker-5d8f-0 role=worker ...", "worker-5d8f-1 role=worker ..."}
	if !shows(want, list, part) {
		t.Errorf("parley ca list printed:\n%s", list)
	}
	if authority.Ended() {
		t.Errorf("the CA container has exited: %s", authority.Err())
	}

	// The first pod loses its "data" volume. By now the Service resolves to other pods too, so the pod can rejoin.
	agent.Kill()
	first.Start("rm", "-r", "data").End(0)
	other := strings.TrimSpace(issuer.Start("sh", "-c", `parley info --json | grep -o '"addr":"[^"]*' | head -n 1 | cut -c 9-`).End(0))
	first.manifest = strings.Replace(first.manifest, "--retry-join="+service, "--retry-join="+service+","+other, 1)
	first.run("setup").End(0)
	first.run("parley").Await("member joined")
}

func TestKubernetesWorkerOutlivesItsHandlerContainer(t *testing.T) {
	needLinux(t)
	t.Parallel()
	service := freeport.Addr(t)
	first := newPod(t, "authority.yaml", "parley-first-0", service, service)
	first.run("setup").End(0)
	first.run("parley")
	first.follow(step{command: "parley info --ready", comment: repeatMark})
	worker := newPod(t, "workers.yaml", "worker-5d8f-0", "127.0.0.1:0", service)
	if !strings.Contains(worker.container("handler"), "limits: {memory:") {
		t.Error("the handler's container has no memory limit")
	}
	handler := worker.run("handler") // containers start in any order
	worker.join(first.exec("authority", "sh", "-c", caCommand(t, "invite --tag")).End(0))
	request := step{command: "parley request --topic hash @workers x", comment: repeatMark}
	first.follow(request)

	handler.Kill()
	worker.Parley("info", "--ready").End(0)
	worker.run("handler")
	first.follow(request)
}

func TestSupervisorsKeepNodesRunning(t *testing.T) {
	for _, file := range []string{"docker-compose.yml", "deploy/compose/greeter.yml", "deploy/compose/sidecar.yml"} {
		for _, policy := range captures(t, `(?m)^ +restart: (\S+)`, readPage(t, file)) {
			if policy != "always" {
				t.Errorf("%s: with the restart policy %s, a node can stay down after a crash or a reboot", file, policy)
			}
		}
	}
	for _, file := range []string{"deploy/systemd/parley.service", "docs/operations/deployment.md"} {
		if !strings.Contains(readPage(t, file), "\nOOMPolicy=continue\n") {
			t.Errorf("%s: systemd would stop the agent when a handler runs out of memory", file)
		}
	}
}

func TestKubernetesRebuildsItsOnlyPod(t *testing.T) {
	needLinux(t)
	t.Parallel()
	service := freeport.Addr(t)
	first := newPod(t, "authority.yaml", "parley-first-0", service, service)
	isSidecar := strings.Contains(first.container("authority"), "restartPolicy: Always")
	if !isSidecar || strings.Index(first.manifest, "- name: authority") > strings.Index(first.manifest, "- name: setup") {
		t.Fatal(`a failing "setup" would block the container for "parley ca"`)
	}
	first.run("setup").End(0)
	first.Start("rm", "-r", "data").End(0)
	setup := first.run("setup")
	setup.End(1)
	first.exec("authority", "sh", "-c", captures(t, `"(parley ca revoke [^"]*)"`, setup.Err())[0]).End(2)
	first.run("setup").End(0)
	first.run("parley")
	first.follow(step{command: "parley info --ready", comment: repeatMark})
	first.exec("authority", "sh", "-c", caCommand(t, "invite --issuer"), "invite", "parley-0").End(0)
}

// The tests in the packages directory run the laptop's systemd unit. No test machine has launchd, so this test checks
// only that the plist has the same command as that unit.
func TestLaunchdRunsTheCommandOfTheUserUnit(t *testing.T) {
	page := readPage(t, "docs/operations/deployment.md")
	var plist struct {
		Arguments []string `xml:"dict>array>string"`
	}
	if err := xml.Unmarshal([]byte(captures(t, `(?s)(<plist.*</plist>)`, page)[0]), &plist); err != nil {
		t.Fatal(err)
	}
	want := strings.Fields("/usr/local/bin/" + captures(t, `ExecStart=(.*)`, page)[0])
	if !slices.Equal(plist.Arguments, want) {
		t.Errorf("launchd runs %q, want %q", plist.Arguments, want)
	}
}
