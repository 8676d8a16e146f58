package main

import (
	"fmt"
	"time"
)

const (
	smallJob = 64 // bytes

	// roundBytes limits the number of large jobs in a round, which keeps it short and within an outbox's default capacity.
	roundBytes = 48 << 20
)

// arrival is how the jobs of a row come.
type arrival int

const (
	backlog arrival = iota // all are stored before the worker begins
	flood                  // each caller stores the next job when its last is confirmed
	lone                   // the caller pauses after each job
)

// row is one kind of load.
type row struct {
	name, title    string
	arrival        arrival
	callers, slots int
	jobs           int           // in a round
	size           int           // of a job; zero stands for each of -sizes
	work           time.Duration // for which the handler sleeps
	disk           disk
}

var rows = []row{
	{name: "backlog", title: "a backlog, one slot", arrival: backlog, callers: 64, slots: 1, jobs: 1000, size: smallJob},
	{name: "slots", title: "a backlog, four slots, jobs of 10 ms, slow disk", arrival: backlog, callers: 64, slots: 4, jobs: 400,
		size: smallJob, work: 10 * time.Millisecond, disk: slowDisk},
	{name: "many", title: "64 callers and slots", arrival: flood, callers: 64, slots: 64, jobs: 8000},
	{name: "one", title: "one caller", arrival: flood, callers: 1, slots: 1, jobs: 600},
	{name: "one-slow", title: "one caller, slow disk", arrival: flood, callers: 1, slots: 1, jobs: 120, size: smallJob, disk: slowDisk},
	{name: "lone", title: "a lone job", arrival: lone, callers: 1, slots: 1, jobs: 25},
	{name: "syncs", title: "a lone job", arrival: lone, callers: 1, slots: 1, jobs: 20, size: smallJob, disk: countedDisk},
}

func (r row) String() string { return r.name }

// label returns the title with the size of the jobs.
func (r row) label() string {
	if r.size%1024 == 0 {
		return fmt.Sprintf("%s, %d KiB", r.title, r.size/1024)
	}
	return fmt.Sprintf("%s, %d B", r.title, r.size)
}

// sizeRows returns the rows to measure, each with its size and its number of jobs.
func sizeRows(chosen []row, sizes []int, scale float64) (sized []row) {
	for _, r := range chosen {
		if r.size != 0 {
			sized = append(sized, r.withSize(r.size, scale))
			continue
		}
		for _, size := range sizes {
			sized = append(sized, r.withSize(size, scale))
		}
	}
	return sized
}

func (r row) withSize(size int, scale float64) row {
	jobs := min(r.jobs, roundBytes/size)
	r.size, r.jobs = size, max(1, int(float64(jobs)*scale))
	return r
}
