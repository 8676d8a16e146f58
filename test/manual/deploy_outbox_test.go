//go:build integration

package manual

import (
	"fmt"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/freeport"
	"github.com/parley-mesh/parley/test/tools/harness"
)

func TestKubernetesColdStartOfAReplicatedOutbox(t *testing.T) {
	needLinux(t)
	t.Parallel()
	service := freeport.Addr(t)
	first := newPod(t, "authority.yaml", "parley-first-0", service, service)
	if !strings.Contains(first.manifest, "publishNotReadyAddresses: true") {
		t.Fatal("pods that are not ready cannot find each other")
	}
	first.run("setup").End(0)
	first.run("parley")
	first.follow(step{command: "parley info --ready", comment: repeatMark})

	var servers []pod
	for i := range 3 {
		name := fmt.Sprint("parley-", i)
		p := newPod(t, "parley.yaml", name, "127.0.0.1:0", service)
		if !strings.Contains(p.manifest, "podManagementPolicy: Parallel") {
			t.Fatal("a pod that is not ready blocks the start of the others")
		}
		invitation := first.exec("authority", "sh", "-c", caCommand(t, "invite --issuer"), "invite", name).End(0)
		p.save(captures(t, `mountPath: (\S+), subPath`, p.manifest)[0], invitation)
		servers = append(servers, p)
	}

	for round := range 2 { // the first start creates the outbox
		var agents []*harness.Process
		for _, p := range servers {
			agents = append(agents, p.run("parley"))
		}
		for _, p := range servers {
			p.follow(step{command: "parley info --ready", comment: repeatMark})
		}
		servers[0].Parley("send", "--outbox", "--timeout", "1m", "@workers", "job").End(0)
		if round == 0 {
			storeOnDeletedWorker(t, first, service)
		}
		if jobs := servers[1].Parley("outbox", "ls", "--timeout", "1m", "--node", "@mailers").End(0); !strings.Contains(jobs, "@mailers/") {
			t.Errorf("the job of the deleted worker is missing:\n%s", jobs)
		}
		for _, agent := range agents {
			agent.Kill()
		}
	}
}

// storeOnDeletedWorker stores a job for @mailers through a pod of the Deployment, and then kills that pod.
func storeOnDeletedWorker(t *testing.T, first pod, service string) {
	worker := newPod(t, "workers.yaml", "worker-5d8f-0", "127.0.0.1:0", service)
	worker.save("invitation", first.exec("authority", "sh", "-c", caCommand(t, "invite --tag")).End(0))
	agent := worker.run("parley")
	worker.follow(step{command: "parley info --ready", comment: repeatMark})
	worker.Parley("send", "--outbox", "--timeout", "1m", "@mailers", "job").End(0)
	worker.Parley("send", "--outbox", "parley-0", "would be lost with the pod").End(1)
	agent.Kill()
}
