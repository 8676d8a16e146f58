package main

import (
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"syscall"
	"time"

	"github.com/parley-mesh/parley/bench/internal/figures"
	"github.com/parley-mesh/parley/bench/internal/profile"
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
	for i, row := range rows {
		if i == 0 || rows[i-1].serviceLoad().language != row.serviceLoad().language {
			stopServices(running)
			startServices(r, row.serviceLoad(), running)
		}
		for _, s := range running {
			if s.protocol == "parley" || row.existsInNATS() {
				measure(r, row, s, duration)
			}
		}
	}
	stopServices(running)
}

func startServices(r *rig.Rig, l load, running []*servers) {
	for _, s := range running {
		cmd := l.command(r, "serve", s.protocol, s.serviceAddr)
		profile.Request(cmd, *profileDir, s.system.String()+".service")
		s.service = r.Start(cmd)
		s.service.AwaitOutput("ready")
	}
	time.Sleep(time.Second) // for the news of the services to reach the other agent or server
}

func stopServices(running []*servers) {
	for _, s := range running {
		if s.service != nil {
			s.service.Signal(syscall.SIGTERM) // lets the service write its profile
			<-s.service.Exited()
			s.service = nil
		}
	}
}

// measure runs a client program, and adds its results to the row. The program warms up for as long as it measures,
// and prints the number of all its messages, the figure, and the number of lost messages.
func measure(r *rig.Rig, row *row, s *servers, duration time.Duration) {
	size, seconds := strconv.Itoa(row.load.size), fmt.Sprint(duration.Seconds())
	args := []string{row.test.role, s.protocol, s.callerAddr}
	if row.test.role == "request" {
		args = append(args, row.test.to, size, seconds, strconv.Itoa(row.test.outstanding), row.test.option)
	} else {
		args = append(args, s.serviceAddr, size, seconds, row.test.option)
	}
	cmd := row.load.command(r, args...)
	profile.Request(cmd, *profileDir, s.system.String()+"."+row.name)
	before := s.readCPU()
	out := rig.Run(cmd)
	after := s.readCPU()

	var messages, figure float64
	var lost int
	rig.Must(fmt.Sscan(out, &messages, &figure, &lost))
	row.lost[s.system] += lost
	row.figure[s.system] = append(row.figure[s.system], figure)
	record := func(series *[systemCount]figures.Series, used time.Duration) {
		series[s.system] = append(series[s.system], used.Seconds()*1e6/messages)
	}
	caller := cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime()
	record(&row.cpu, after.servers-before.servers)
	record(&row.callerCPU, caller)
	record(&row.firstServerCPU, after.firstServer-before.firstServer)
	record(&row.totalCPU, caller+after.servers-before.servers+after.service-before.service)
}

// cpuTimes is the CPU time that the long-running processes of a system have used.
type cpuTimes struct{ firstServer, servers, service time.Duration }

func (s *servers) readCPU() cpuTimes {
	return cpuTimes{s.processes[0].CPU(), rig.Sum(s.processes, (*rig.Process).CPU), s.service.CPU()}
}
