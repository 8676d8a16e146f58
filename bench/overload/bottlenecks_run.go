package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"sync"

	"github.com/parley-mesh/parley/bench/internal/figures"
	"github.com/parley-mesh/parley/bench/internal/profile"
	"github.com/parley-mesh/parley/bench/internal/rig"
)

// measureBottlenecks measures each service at each load, and prints a row of the table for each.
func (p plan) measureBottlenecks(services []service, dir string) {
	head := []string{"bottleneck", "offered load"}
	for _, s := range p.systems {
		head = append(head, s.title+", % of capacity")
	}
	figures.PrintHead(2, append(head, "Parley's p99, ms", "NOT DELIVERED, % of Parley's failures", "highest p99 send lag, ms")...)
	for _, svc := range services {
		for _, load := range p.loads {
			totals := map[string]result{}
			for round := range p.rounds {
				for i, r := range p.measureConcurrently(svc, load, round, dir) {
					name := p.systems[i].name
					totals[name] = totals[name].plus(r)
				}
			}
			cells := []string{svc.title, fmt.Sprintf("%g×", load)}
			var lags figures.Series
			for _, s := range p.systems {
				cells = append(cells, totals[s.name].Goodput.Figure())
				lags = append(lags, totals[s.name].SendLag...)
			}
			ours := totals[parleyName]
			figures.PrintRow(append(cells, ours.P99.Figure(), ours.NotDelivered.Figure(), figures.Format(lags.Percentile(100)))...)
		}
	}
}

// measureConcurrently returns one round's result for each system. Each has its own processes and link. They spend
// most of their time waiting, so they can share the machine.
func (p plan) measureConcurrently(svc service, load float64, round int, dir string) []result {
	r := rig.NewWithoutAgents()
	defer r.Close()
	var callers []*exec.Cmd
	for _, s := range p.systems {
		near, far := newSites(r, svc)
		job := job{System: s.name, Service: svc.name, Dir: dir, Load: load, Duration: p.duration, Seed: p.seed, Round: round}
		command := func(role string, at site) *exec.Cmd {
			job.IP = at.ip
			cmd := at.enter.Wrap(job.command(role))
			profile.Request(cmd, p.profileDir, fmt.Sprintf("%s.%s.%g.%s", s, svc, load, role))
			return cmd
		}
		addr, stopReplicas := rig.SpawnCommand(command(replicasRole, far))
		defer stopReplicas()
		job.Addr = addr
		callers = append(callers, command(callersRole, near))
	}
	results := make([]result, len(callers))
	errs := make([]error, len(callers))
	var all sync.WaitGroup
	for i, cmd := range callers {
		cmd.Stderr = os.Stderr
		all.Go(func() {
			var output []byte
			if output, errs[i] = cmd.Output(); errs[i] == nil {
				errs[i] = json.Unmarshal(output, &results[i])
			}
		})
	}
	all.Wait()
	rig.Check(errors.Join(errs...))
	return results
}

// A site is where a process runs.
type site struct {
	ip    string
	enter rig.Wrapper
}

// newSites returns the sites of the callers and of the replicas, with the service's link between them.
func newSites(r *rig.Rig, svc service) (near, far site) {
	if svc.linkMbit == 0 {
		return site{ip: loopback}, site{ip: loopback}
	}
	network := r.NewNetwork()
	addSite := func() site {
		host := network.AddHost()
		network.LimitRate(host, svc.linkMbit)
		return site{host.Addr, host.Enter()}
	}
	return addSite(), addSite()
}
