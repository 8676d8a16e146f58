package main

import (
	"maps"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/parley-mesh/parley/bench/internal/figures"
	"github.com/parley-mesh/parley/bench/internal/rig"
	"github.com/parley-mesh/parley/bench/jobs/roles"
)

// lonePause is the time from the confirmation of a lone job to the next job.
const lonePause = 20 * time.Millisecond

// quantity is something that each round measures.
type quantity int

const (
	rate      quantity = iota // jobs a second
	slotShare                 // the rate over that of slots that never wait
	delay                     // median µs from the producer's call until the handler begins
	serverCPU                 // µs of the servers for each job
	totalCPU                  // the same, with the producer and the worker
	written                   // KB that the servers write to disk for each job
	syncs                     // calls of fsync and fdatasync by the servers for each job
)

// sample is what one round gave for one system.
type sample map[quantity]float64

// result has the samples of a row.
type result struct {
	row
	samples map[system][]sample
}

func (r result) series(s system, q quantity) (values figures.Series) {
	for _, sample := range r.samples[s] {
		values = append(values, sample[q])
	}
	return values
}

func (p plan) measureRow(r *rig.Rig, row row) result {
	defer r.StopAll()
	queues := make(map[system]*queue)
	for _, s := range p.systems {
		queues[s] = p.startQueue(r, s, row)
		queues[s].measure(max(1, row.jobs/5)) // the warm-up
	}
	for _, q := range queues {
		q.profiler.start(q.processes)
	}
	samples := make(map[system][]sample)
	for round := range p.rounds {
		for _, s := range rig.InTurn(p.systems, round) {
			samples[s] = append(samples[s], queues[s].measure(row.jobs))
		}
	}
	for _, q := range queues {
		q.profiler.stop(q.processes)
	}
	return result{row, samples}
}

// queue is a running system with its two programs.
type queue struct {
	row              row
	producer, worker *rig.Client
	servers          []*rig.Process          // the processes that store jobs, which may be the producer and the worker
	processes        map[string]*rig.Process // all, by name
	syncLog          string
	profiler         profiler
}

func (p plan) startQueue(r *rig.Rig, s system, row row) *queue {
	q := &queue{
		row:       row,
		processes: make(map[string]*rig.Process),
		syncLog:   filepath.Join(r.NewDir(), "syncs"),
		profiler:  newProfiler(p.profileDir, s, row),
	}
	rig.Check(os.WriteFile(q.syncLog, nil, 0o600))
	disk := row.disk.wrapper(q.syncLog)
	servers := s.start(r, func(name string) rig.Wrapper { return q.profiler.wrap(name, disk) })
	maps.Copy(q.processes, servers.processes)
	q.servers = slices.Collect(maps.Values(servers.processes))

	startRole := func(role string, config roles.Config) *rig.Client {
		config.Size, config.Callers, config.Slots = row.size, row.callers, row.slots
		cmd := p.clients.command(r, role, s, config)
		if s == embedded {
			cmd = disk.Wrap(cmd)
		}
		client := r.StartClient(q.profiler.wrap(role, nil).Wrap(cmd))
		q.processes[role] = client.Process
		return client
	}
	q.producer = startRole("producer", servers.forProducer)
	q.producer.Do("create") // an embedded producer is now ready to be joined
	q.worker = startRole("worker", servers.forWorker)
	if s == embedded {
		q.servers = []*rig.Process{q.producer.Process, q.worker.Process}
	}
	return q
}

// costs returns the totals that the processes have used so far.
func (q *queue) costs() sample {
	all := slices.Collect(maps.Values(q.processes))
	return sample{
		serverCPU: rig.Sum(q.servers, (*rig.Process).CPU).Seconds() * 1e6,
		totalCPU:  rig.Sum(all, (*rig.Process).CPU).Seconds() * 1e6,
		written:   float64(rig.Sum(q.servers, (*rig.Process).Written)) / 1e3,
		syncs:     float64(countSyncs(q.syncLog)),
	}
}

// measure passes jobs through the queue. Their costs count from the first put until the queue is empty.
func (q *queue) measure(jobs int) sample {
	before := q.costs()
	q.begin(jobs)
	t := rig.Ask[roles.Timing](q.worker, "finish")
	q.producer.Do("await_empty")
	after := q.costs()
	q.worker.Do("verify")

	seconds := t.LastEnded - t.FirstPut
	if q.row.arrival == backlog {
		seconds = t.LastEnded - t.FirstBegun
		q.worker.Do("leave")
	}
	n := float64(jobs)
	measured := sample{
		rate:      n / seconds,
		slotShare: n * q.row.work.Seconds() / float64(q.row.slots) / seconds,
		delay:     t.MedianDelay * 1e6,
	}
	for cost := range after {
		measured[cost] = (after[cost] - before[cost]) / n
	}
	return measured
}

// begin stores the jobs and starts the worker, in the row's order.
func (q *queue) begin(jobs int) {
	put := func(pause time.Duration) { q.producer.Do("put", jobs, q.row.callers, pause.Seconds()) }
	work := func() { q.worker.Do("begin", jobs, q.row.slots, q.row.work.Seconds()) }
	switch q.row.arrival {
	case backlog:
		put(0)
		work()
	case flood:
		work()
		put(0)
	case lone:
		work()
		put(lonePause)
	}
}
