package main

import (
	"time"

	"github.com/parley-mesh/parley/bench/internal/figures"
	"github.com/parley-mesh/parley/bench/internal/rig"
)

// lonePause is the time from the confirmation of a lone job to the next job.
const lonePause = 10 * time.Millisecond

// quantity is something that each round measures.
type quantity int

const (
	rate      quantity = iota // jobs a second
	slotShare                 // the rate over that of slots that never wait
	delay                     // median µs from the producer's call until the handler begins
	cpu                       // µs of the servers for each job
	written                   // KB that the servers write to disk for each job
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

func measureRow(r *rig.Rig, row row, systems []system, rounds int) result {
	defer r.StopAll()
	queues := make(map[system]*queue)
	for _, s := range systems {
		queues[s] = startQueue(r, s, row)
		queues[s].measure(max(1, row.jobs/5)) // the warm-up
	}
	samples := make(map[system][]sample)
	for round := range rounds {
		for _, s := range rig.InTurn(systems, round) {
			samples[s] = append(samples[s], queues[s].measure(row.jobs))
		}
	}
	return result{row, samples}
}

// queue is a running system with its two programs.
type queue struct {
	row              row
	servers          []*rig.Process
	producer, worker *rig.Client
}

func startQueue(r *rig.Rig, s system, row row) *queue {
	var disk rig.Wrapper
	if row.hasSlowDisk {
		disk = slowDisk
	}
	servers := s.start(r, disk)
	startRole := func(role string, args []string) *rig.Client {
		return r.StartClient(r.Python("jobs/roles.py", append([]string{role, s.String()}, args...)...))
	}
	q := &queue{
		row:      row,
		servers:  servers.processes,
		producer: startRole("producer", servers.forProducer),
		worker:   startRole("worker", servers.forWorker),
	}
	q.producer.Do("create")
	return q
}

// timing is the worker's account of a round, in seconds of the machine's monotonic clock.
type timing struct {
	FirstPut    float64 `json:"first_put"`
	FirstBegun  float64 `json:"first_begun"`
	LastEnded   float64 `json:"last_ended"`
	MedianDelay float64 `json:"median_delay"`
}

// measure passes jobs through the queue. Their costs count from the first put until the queue is empty.
func (q *queue) measure(jobs int) sample {
	cpuBefore := rig.Sum(q.servers, (*rig.Process).CPU)
	writtenBefore := rig.Sum(q.servers, (*rig.Process).Written)
	q.begin(jobs)
	t := rig.Ask[timing](q.worker, "finish")
	q.producer.Do("await_empty")
	cpuUsed := rig.Sum(q.servers, (*rig.Process).CPU) - cpuBefore
	bytesWritten := rig.Sum(q.servers, (*rig.Process).Written) - writtenBefore
	q.worker.Do("verify")

	seconds := t.LastEnded - t.FirstPut
	if q.row.arrival == backlog {
		seconds = t.LastEnded - t.FirstBegun
		q.worker.Do("leave")
	}
	n := float64(jobs)
	return sample{
		rate:      n / seconds,
		slotShare: n * q.row.work.Seconds() / float64(q.row.slots) / seconds,
		delay:     t.MedianDelay * 1e6,
		cpu:       cpuUsed.Seconds() * 1e6 / n,
		written:   float64(bytesWritten) / 1e3 / n,
	}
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
