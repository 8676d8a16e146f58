package main

import (
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"time"

	"github.com/parley-mesh/parley/bench/internal/rig"
)

// command returns the load's client program in a role.
func (l load) command(r *rig.Rig, args ...string) *exec.Cmd {
	if l.language == "Python" {
		return r.Python("clients/load.py", args...)
	}
	return r.Command(rig.Must(os.Executable()), args...)
}

// measureRound takes each row once. An echo service runs while its language has the turn.
func measureRound(r *rig.Rig, rows []*row, running []*servers, duration time.Duration) {
	var services []*rig.Process
	for i, row := range rows {
		if i == 0 || rows[i-1].load.language != row.load.language {
			stopServices(services)
			services = startServices(r, row.load, running)
		}
		for _, s := range running {
			if s.protocol == "parley" || row.test.existsInNATS() {
				measure(r, row, s, duration)
			}
		}
	}
	stopServices(services)
}

func startServices(r *rig.Rig, l load, running []*servers) (services []*rig.Process) {
	for _, s := range running {
		service := r.Start(l.command(r, "serve", s.protocol, s.serviceAddr))
		service.AwaitOutput("ready")
		services = append(services, service)
	}
	time.Sleep(time.Second) // for the news of the services to reach the other agent or server
	return services
}

func stopServices(services []*rig.Process) {
	for _, service := range services {
		service.Stop()
	}
}

// measure runs a client program, and adds its results to the row. The program warms up for as long as it measures,
// and prints the number of all its messages and the figure.
func measure(r *rig.Rig, row *row, s *servers, duration time.Duration) {
	size, seconds := strconv.Itoa(row.load.size), fmt.Sprint(duration.Seconds())
	args := []string{row.test.role, s.protocol, s.callerAddr}
	if row.test.role == "request" {
		args = append(args, row.test.to, size, seconds, strconv.Itoa(row.test.outstanding), row.test.option)
	} else {
		args = append(args, s.serviceAddr, size, seconds, row.test.option)
	}
	before := rig.Sum(s.processes, (*rig.Process).CPU)
	out := rig.Run(row.load.command(r, args...))
	used := rig.Sum(s.processes, (*rig.Process).CPU) - before

	var messages, figure float64
	rig.Must(fmt.Sscan(out, &messages, &figure))
	row.figure[s.system] = append(row.figure[s.system], figure)
	row.cpu[s.system] = append(row.cpu[s.system], used.Seconds()*1e6/messages)
}
