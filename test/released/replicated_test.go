//go:build integration

package released

import (
	"bytes"
	"context"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"hash/crc32"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/parley-mesh/parley/client"
	"github.com/parley-mesh/parley/internal/monitor/replication"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/test/tools/harness"
)

// replicated.tar.gz contains two shared outboxes from unsecured clusters. The directory "replicated" holds the data
// directories of the servers s1, s2 and s3, each with a Raft snapshot and a log. The directory "single" holds the data
// directory of an unreplicated outbox on the node "host". In both, jobs.tsv lists the jobs that the node "web" stored
// for @workers.

// sampleJob is a line of jobs.tsv. Each stored job also carries its kind in a header named "kind".
type sampleJob struct{ id, kind, body string }

var stateOfKind = map[string]client.JobState{
	"waiting":   client.JobWaiting,
	"once":      client.JobWaiting,
	"keyed":     client.JobWaiting, // its body is its idempotency key
	"delayed":   client.JobDelayed,
	"dead":      client.JobFailed,
	"cancelled": client.JobCanceled,
	"done":      client.JobDone, // its result is its body in upper case
}

// Every job in a release's shared outbox survives each documented procedure: an upgrade, a recovery from one server,
// and an import from a single host.
func TestStoredSharedOutbox(t *testing.T) {
	t.Parallel()
	eachOf(t, withSharedOutbox, func(t *testing.T, r release) {
		run := func(name, sample string, servers []string, prepare func(*outboxCluster)) {
			t.Run(name, func(t *testing.T) {
				t.Parallel()
				c := newOutboxCluster(t, r, sample, harness.Build(t), servers...)
				prepare(c)
				c.start(harness.Build(t), servers...)
				c.runJobs(c.checkJobs())
				if name == "upgrade" { // recovery and import move the original files to "discarded" by design
					c.checkNothingDiscarded()
				}
			})
		}
		run("upgrade", "replicated", []string{"s1", "s2", "s3"}, (*outboxCluster).clearBirthTimes)
		run("recover", "replicated", []string{"s1", "s2", "s3"}, func(c *outboxCluster) {
			check(c.t, os.RemoveAll(filepath.Join(c.dir, "s1")))
			check(c.t, os.RemoveAll(filepath.Join(c.dir, "s3")))
			c.machine.Parley("outbox", "recover", "--data-dir", filepath.Join(c.dir, "s2"), "--yes").End(0)
		})
		run("single host", "single", []string{"host"}, func(*outboxCluster) {})
		run("import", "single", []string{"host", "s2", "s3"}, func(*outboxCluster) {})
	})
}

// A leader of one version replicates to followers of the other, one of which has lost its files and needs a snapshot.
// Those followers then take over. The worker runs the version of the first leader.
func TestReplicatedOutboxWithReleasedServers(t *testing.T) {
	needHistory(t)
	t.Parallel()
	released, current := latest.build(t), harness.Build(t)
	for name, programs := range map[string][2]string{"released leader": {released, current}, "current leader": {current, released}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			from, to := programs[0], programs[1]
			c := newOutboxCluster(t, latest, "replicated", from, "s1", "s2", "s3")
			c.clearBirthTimes()
			leader := c.start(from, c.servers...)
			followers := missing(c.servers, []string{leader})
			for i, server := range append(followers, leader) {
				c.stop(server)
				if i == 0 {
					check(t, os.RemoveAll(filepath.Join(c.dir, server, "shared-outbox")))
				}
				c.start(to, server)
				c.store("after the restart of " + server)
			}
			c.runJobs(c.checkJobs())
			c.checkNothingDiscarded()
		})
	}
}

// outboxCluster runs one of the outboxes in replicated.tar.gz. The agent "web" is its seed, producer and worker.
type outboxCluster struct {
	t       *testing.T
	machine *harness.Machine
	dir     string // the unpacked "replicated" or "single" directory
	servers []string
	agents  map[string]*harness.Agent // the servers
	web     *harness.Agent
	client  *client.Client // connected to web
	jobs    []sampleJob
}

// newOutboxCluster unpacks replicated.tar.gz and starts only the agent "web". sample names the outbox to use.
func newOutboxCluster(t *testing.T, r release, sample, webProgram string, servers ...string) *outboxCluster {
	m := harness.NewMachine(t)
	m.Env = append(m.Env, "PARLEY_OUTBOX_AT="+strings.Join(servers, ","), "PARLEY_KEEP_RESULTS="+tenYears.String())
	r.unpack(t, "replicated.tar.gz", m.Dir)
	c := &outboxCluster{t: t, machine: m, dir: filepath.Join(m.Dir, sample), servers: servers, agents: make(map[string]*harness.Agent)}
	for _, server := range servers { // the stored addresses may now belong to another test's unsecured cluster
		check(t, os.RemoveAll(filepath.Join(c.dir, server, "members")))
		check(t, os.RemoveAll(filepath.Join(c.dir, server, "roster")))
	}
	for _, line := range lines(readFile(t, c.dir, "jobs.tsv")) {
		fields := strings.Split(line, "\t")
		c.jobs = append(c.jobs, sampleJob{id: fields[0], kind: fields[1], body: fields[2]})
	}
	c.web, c.client = releasedAgent(m, webProgram, "web"), newClient(t, m, "web")
	return c
}

// clearBirthTimes makes the unpacked Raft logs usable. A server rejects a log if the file's creation time differs from
// the time recorded in the log. It skips this check if the recorded time is 0, as on file systems without creation
// times. Only the recorded times and the checksums are changed.
func (c *outboxCluster) clearBirthTimes() {
	const headerSize, prefixSize, kindMeta = 17, 8, 'm' // format 1 of cmd/internal/replicated/raftstore
	birthTime, table := regexp.MustCompile(`"birth_time":(\d+)`), crc32.MakeTable(crc32.Castagnoli)
	for _, server := range c.servers {
		path := filepath.Join(c.dir, server, "shared-outbox", "replica", "log")
		log := readFile(c.t, path)
		var sum uint32
		for rest := log[headerSize:]; len(rest) > prefixSize && binary.BigEndian.Uint32(rest) > 0; {
			length, checksum, payload := rest[:4], rest[4:prefixSize], rest[prefixSize:][:binary.BigEndian.Uint32(rest)]
			if payload[0] == kindMeta {
				digits := birthTime.FindSubmatch(payload)[1]
				copy(digits, fmt.Sprintf("%*d", len(digits), 0))
			}
			sum = crc32.Update(crc32.Update(sum, table, length), table, payload)
			binary.BigEndian.PutUint32(checksum, sum)
			rest = rest[prefixSize+len(payload):]
		}
		check(c.t, os.WriteFile(path, log, 0o600))
	}
}

// start starts the given servers and returns the leader. For a replicated outbox, it waits until the leader reports
// that all servers are up to date.
func (c *outboxCluster) start(program string, servers ...string) (leader string) {
	for _, name := range servers {
		c.launch(program, name)
	}
	if len(c.servers) == 1 {
		return c.servers[0]
	}
	isRedundant := func(server string) bool {
		var info struct{ Replication replication.Status }
		check(c.t, json.Unmarshal([]byte(c.agents[server].Parley("info", "--json").End(0)), &info))
		leader = info.Replication.Leader
		return leader != "" && !slices.ContainsFunc(c.servers, func(name string) bool {
			return info.Replication.Server(name).State != replication.Current
		})
	}
	c.web.Until("all servers are up to date", harness.Paced(func() bool { return isRedundant(servers[0]) && isRedundant(leader) }))
	return leader
}

func (c *outboxCluster) launch(program, server string) {
	c.agents[server] = releasedAgent(c.machine, program, server, "--data-dir", filepath.Join(c.dir, server), "--join", c.web.Addr)
}

func (c *outboxCluster) stop(server string) {
	c.agents[server].Parley("leave").End(0)
	c.agents[server].End(0)
}

func (c *outboxCluster) store(body string) {
	id, err := c.client.Put(c.t.Context(), "@workers", "later", []byte(body), client.KeepResult(), client.Key(body), client.Header("kind", "keyed"))
	check(c.t, err)
	c.jobs = append(c.jobs, sampleJob{id: id, kind: "keyed", body: body})
}

// checkJobs verifies the state of every job, and returns the jobs that can still run.
func (c *outboxCluster) checkJobs() (unfinished []sampleJob) {
	list := c.web.Parley("outbox", "ls", "--json", "--timeout", testwait.Limit.String()).End(0)
	for _, j := range c.jobs {
		job, err := c.client.Job(c.t.Context(), j.id)
		if err != nil || job.State != stateOfKind[j.kind] || j.kind == "delayed" && !job.At.Equal(time.Date(2036, 1, 1, 0, 0, 0, 0, time.UTC)) {
			c.t.Fatalf("the job %q is %+v, %v", j.body, job, err)
		}
		switch j.kind {
		case "keyed":
			contains(c.t, list, `"key":"`+j.body+`"`)
		case "done":
			c.checkResult(j, strings.ToUpper(j.body))
			continue
		case "cancelled":
			continue
		}
		unfinished = append(unfinished, j)
	}
	if strings.Count(list, "\n") != len(unfinished) {
		c.t.Errorf("want %d jobs:\n%s", len(unfinished), list)
	}
	return unfinished
}

// runJobs verifies that each job runs once, with its body, header and origin.
func (c *outboxCluster) runJobs(jobs []sampleJob) {
	var runs atomic.Int64
	_, err := c.client.Listen(c.t.Context(), "*", func(_ context.Context, m client.Message) ([]byte, error) {
		runs.Add(1)
		return fmt.Appendf(nil, "%s/%s/%s", m.Body, m.Headers["kind"], m.From), nil
	}, client.InGroup("@workers"))
	check(c.t, err)
	for _, j := range jobs {
		if j.kind == "dead" || j.kind == "delayed" {
			_, err := c.client.RetryJob(c.t.Context(), j.id)
			check(c.t, err)
		}
		c.checkResult(j, j.body+"/"+j.kind+"/web")
	}
	if n := runs.Load(); n != int64(len(jobs)) {
		c.t.Errorf("the handler ran %d times for %d jobs", n, len(jobs))
	}
}

func (c *outboxCluster) checkResult(j sampleJob, want string) {
	ctx, cancel := context.WithTimeout(c.t.Context(), testwait.Limit)
	defer cancel()
	if result, err := c.client.JobResult(ctx, j.id); err != nil || string(bytes.TrimSpace(result)) != want {
		c.t.Fatalf("the result of %q is %q, %v; want %q", j.body, result, err, want)
	}
}

// checkNothingDiscarded fails the test if a server could not read its own files and copied the jobs from the other
// servers instead.
func (c *outboxCluster) checkNothingDiscarded() {
	if discarded, _ := filepath.Glob(filepath.Join(c.dir, "*", "shared-outbox", "discarded")); len(discarded) > 0 {
		c.t.Errorf("servers have discarded their files: %v", discarded)
	}
}
