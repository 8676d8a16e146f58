//go:build integration && unix

package clients

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"os/exec"
	"strconv"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/test/tools/harness"
)

// webMachine is an agent and a web server of the section "Several web machines". It has no files.
type webMachine struct {
	agent  *harness.Agent
	server *harness.Process
	worker int // gunicorn's worker process
}

func (s *site) startWebMachine(name string) webMachine {
	m := webMachine{agent: s.agent(name), server: s.run("gunicorn --env PARLEY_AGENT=" + name)}
	var err error
	m.worker, err = strconv.Atoi(m.server.Await(`Booting worker with pid: (\d+)\n`)[1])
	must(s.t, err)
	return m
}

func (m webMachine) delete(t *testing.T) {
	m.server.Signal(syscall.SIGKILL)
	must(t, syscall.Kill(m.worker, syscall.SIGKILL))
	m.server.Wait()
	m.agent.Kill()
}

// tryStore returns the ID of a new job that squares n, or "" if the request fails.
func (s *site) tryStore(n int) string {
	client := http.Client{Timeout: testwait.Limit, Transport: &http.Transport{DisableKeepAlives: true}}
	resp, err := client.Post(fmt.Sprintf("http://%s/squares/%d", s.addr, n), "", nil)
	if err != nil {
		return ""
	}
	defer resp.Body.Close()
	var job struct{ ID string }
	_ = json.NewDecoder(resp.Body).Decode(&job)
	return job.ID
}

func TestWebMachineIsDeletedUnderLoad(t *testing.T) {
	if _, err := exec.LookPath("haproxy"); err != nil {
		t.Skip("haproxy is not installed")
	}
	t.Parallel()
	v := visitor{site: newSite(t)}
	shop := v.agent("shop --outbox-at")
	v.agent("mill --outbox-at")
	victim := v.startWebMachine("web1")
	v.startWebMachine("web2")
	v.startWebMachine("web3")
	v.serve("haproxy ")

	// The worker starts late, so the deleted machine's jobs are certain to be unfinished.
	const visitors = 4
	v.jobs = make([]string, testwait.Size(120, 1200))
	ctx, cancel := context.WithTimeout(t.Context(), testwait.Limit)
	var load sync.WaitGroup
	defer load.Wait()
	defer cancel()
	var stored atomic.Int64
	halfway := make(chan struct{})
	for first := range visitors {
		load.Go(func() {
			for n := first; n < len(v.jobs); n += visitors {
				for v.jobs[n] == "" && ctx.Err() == nil {
					v.jobs[n] = v.tryStore(n)
					time.Sleep(time.Millisecond)
				}
				if stored.Add(1) == int64(len(v.jobs)/2) {
					close(halfway)
				}
			}
		})
	}
	testwait.Receive(t, "half of the jobs", halfway)
	victim.delete(t)
	shop.Parley("outbox", "ls", "--json").Await(`"origin":"web1"`)
	v.run("python3 worker.py")
	load.Wait()
	v.checkResults()
	v.followCurl()

	stop(shop.Process)
	v.checkStatus(v.jobs[0], http.StatusServiceUnavailable)
}
