//go:build integration && unix

package clients

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"regexp"
	"strings"
	"syscall"
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/test/tools/harness"
)

func TestWebAppAndWorkerAreShort(t *testing.T) {
	files := savedBlock.FindAllStringSubmatch(readWebPage(t), 2)
	if lines := len(regexp.MustCompile(`.+`).FindAllString(files[0][2]+files[1][2], -1)); lines > 15 {
		t.Errorf("%s and %s have %d lines of code, over 15", files[0][1], files[1][1], lines)
	}
}

func TestWebHandlersNeedNoAgent(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	s.run("pytest ").End(0)
	s.run("node --test ").End(0)
}

// Each process in docs/clients/web.md is replaced while jobs are pending, and every job keeps its result.
func TestWebJobsOutliveADeploy(t *testing.T) {
	t.Parallel()
	for name, commands := range map[string]struct{ server, worker string }{
		"flask":   {"gunicorn ", "python3 worker.py"},
		"fastapi": {"uvicorn ", "node worker.mjs"},
		"express": {"node app.mjs", "node worker.mjs"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			v := visitor{site: newSite(t)}
			shop, mill := v.agent("shop"), v.agent("mill")
			worker, server := v.run(commands.worker), v.serve(commands.server)
			v.store()
			v.checkResults()
			v.followCurl()

			// Jobs without a worker survive a graceful restart of all other processes.
			v.store()
			stop(worker)
			v.store()
			stop(server)
			server = v.serve(commands.server)
			v.store()
			stop(shop.Process)
			shop = v.agent("shop")
			stop(mill.Process)
			mill = v.agent("mill")
			worker = v.run(commands.worker)
			v.checkResults()

			// The agents crash while the programs keep running.
			v.store()
			mill.Kill()
			v.store()
			v.agent("mill")
			v.store()
			shop.Kill()
			v.agent("shop")
			v.checkResults()

			v.checkStatus("@math/7", http.StatusNotFound)
			v.checkStatus("no/id", http.StatusNotFound)
			stop(worker)
			if testwait.Long() { // the apps wait 10 s for a result
				v.store()
				v.checkStatus(v.jobs[len(v.jobs)-1], http.StatusAccepted)
			}
			stop(server)
		})
	}
}

func stop(p *harness.Process) {
	p.Signal(syscall.SIGTERM)
	p.End(0)
}

// A visitor uses the web app of a site.
type visitor struct {
	*site
	jobs []string // the id of the job that squares each index
}

// request uses a new connection, which any process of the server may accept.
func (v *visitor) request(method, path string) (status int, body string) {
	v.t.Helper()
	req, err := http.NewRequest(method, "http://"+v.addr+path, nil)
	must(v.t, err)
	req.Close = true
	token := strings.Repeat("x", 32) // Django wants a CSRF token with each POST
	req.Header.Set("Cookie", "csrftoken="+token)
	req.Header.Set("X-CSRFToken", token)
	client := http.Client{Timeout: testwait.Limit}
	resp, err := client.Do(req)
	must(v.t, err)
	defer resp.Body.Close()
	content, err := io.ReadAll(resp.Body)
	must(v.t, err)
	return resp.StatusCode, strings.TrimSpace(string(content))
}

func (v *visitor) idIn(body string) string {
	v.t.Helper()
	var job struct{ ID string }
	if err := json.Unmarshal([]byte(body), &job); err != nil || job.ID == "" {
		v.t.Fatalf("%q has no id: %v", body, err)
	}
	return job.ID
}

func (v *visitor) store() {
	v.t.Helper()
	for range testwait.Size(8, 100) {
		_, body := v.request(http.MethodPost, fmt.Sprint("/squares/", len(v.jobs)))
		v.jobs = append(v.jobs, v.idIn(body))
	}
}

// checkResults fetches and checks the results of all jobs so far, including those already checked.
func (v *visitor) checkResults() {
	v.t.Helper()
	for n, id := range v.jobs {
		var status int
		var body string
		testwait.For(v.t, "the result of "+id, func() bool {
			status, body = v.request(http.MethodGet, "/jobs/"+id)
			return status != http.StatusAccepted
		})
		if want := fmt.Sprintf(`{"square":%d}`, n*n); body != want {
			v.t.Fatalf("job %s gave %d %q, want %s", id, status, body, want)
		}
	}
}

func (v *visitor) checkStatus(id string, want int) {
	v.t.Helper()
	if status, body := v.request(http.MethodGet, "/jobs/"+id); status != want {
		v.t.Errorf("job %s gave %d %q, want %d", id, status, body, want)
	}
}

// followCurl runs the page's two requests.
func (v *visitor) followCurl() {
	v.t.Helper()
	const post, get = "curl -X POST ", "curl 127."
	_, shown := v.command(post)
	v.page = strings.ReplaceAll(v.page, v.idIn(shown), v.idIn(v.run(post).End(0)))
	_, shown = v.command(get)
	if got := strings.TrimSpace(v.run(get).End(0)); got != shown {
		v.t.Errorf("curl printed %q, and the page shows %q", got, shown)
	}
}
