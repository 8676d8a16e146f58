//go:build integration

package main

import (
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/freeport"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

// These are the methods of stopping a process, each with the environment in which the process runs.
const (
	bySIGTERM = iota // under systemd
	byKill           // from cron
	byHangup         // in a terminal
	stopMethods
)

// TestDayOfRestarts restarts the sender's agent, the workers' agent and the workers in every sequence while orders
// are being sent. The handled orders must agree with the senders' exit codes. A short run tests one sequence per stop
// method, and a long run all six.
func TestDayOfRestarts(t *testing.T) {
	t.Parallel()
	sequences := []string{
		"shop plant workers", "plant workers shop", "workers shop plant",
		"shop workers plant", "plant shop workers", "workers plant shop",
	}
	for method, name := range [stopMethods]string{"SIGTERM", "kill -9", "closed terminal"} {
		t.Run(name, func(t *testing.T) {
			d := newDay(t, method)
			for round := range testwait.Size(1, len(sequences)) {
				roles := strings.Fields(sequences[(method+round)%len(sequences)])
				d.restart(roles...)
				if testwait.Long() {
					for _, role := range roles {
						d.restart(role)
					}
				}
			}
			d.misspell()
			d.compare()
		})
	}
}

// day simulates a shop that sends orders to a pool of two workers at a plant.
type day struct {
	t          *testing.T
	stopMethod int
	services   *host // where agents and workers run
	cron       *host // where orders are sent from
	addrs      map[string]string
	stops      map[string][]func() // by role
	orders     []order
}

// order is one "parley send". Its body is its index.
type order struct {
	*process
	durable bool
}

func newDay(t *testing.T, method int) *day {
	h := newWorkerHost(t)
	bare := func(env ...string) *host {
		for _, kv := range h.env {
			if strings.HasPrefix(kv, "PARLEY_") || strings.HasPrefix(kv, "GO") { // these isolate the tests from each other
				env = append(env, kv)
			}
		}
		other := *h
		other.env = append(env, "PARLEY_SOCKET_DIR="+filepath.Join(h.dir, "parley"))
		return &other
	}
	d := &day{
		t: t, stopMethod: method, stops: make(map[string][]func()),
		cron:  bare("PATH=/usr/bin:/bin", "SHELL=/bin/sh", "HOME="+h.dir),
		addrs: map[string]string{"shop": freeport.Addr(t), "plant": freeport.Addr(t)},
	}
	d.services = [stopMethods]*host{bare("PATH=/usr/sbin:/usr/bin:/bin", "LANG=C.UTF-8", "INVOCATION_ID=1"), d.cron, h}[method]
	for _, role := range []string{"shop", "plant", "workers"} {
		d.start(role)
	}
	d.awaitWorkers()
	return d
}

func (d *day) start(role string) {
	if role == "workers" {
		for range 2 {
			p := d.spawn(role, "listen", "--agent", "plant", "--wait", "--grace", "2m", "--topic", "orders.*",
				"--exec", `read n; echo "$n $PARLEY_ID" >> handled; sleep 0.05`)
			p.awaitStderr("\n") // listening, or waiting for the agent
		}
		return
	}
	n := &node{name: role, ready: filepath.Join(d.cron.dir, role+".ready")}
	_ = os.Remove(n.ready) // left by kill -9
	n.process = d.spawn(role, "agent", "--name", role, "--data-dir", role, "--ready-file", n.ready,
		"--bind", d.addrs[role], "--retry-join", d.addrs["shop"], "--retry-join", d.addrs["plant"])
	n.awaitReady()
}

func (d *day) spawn(role string, args ...string) (p *process) {
	var end func()
	switch d.stopMethod {
	case bySIGTERM:
		p = d.services.start("", args...)
		end = func() { p.signal(syscall.SIGTERM) }
	case byKill:
		p = d.services.start("", args...)
		end = p.kill
	case byHangup:
		p, end = d.services.inTerminal(args...)
	}
	d.stops[role] = append(d.stops[role], func() { end(); p.wait() })
	return p
}

// restart stops the roles and starts them again, sending orders before each step.
func (d *day) restart(roles ...string) {
	for _, role := range roles {
		d.sendBoth()
		for _, stop := range d.stops[role] {
			stop()
		}
		d.stops[role] = nil
	}
	for _, role := range roles {
		d.sendBoth()
		d.start(role)
	}
	d.awaitWorkers()
}

func (d *day) send(topic string, flags ...string) *process {
	args := []string{"send", "--agent", "shop", "--topic", topic, "plant", strconv.Itoa(len(d.orders))}
	p := d.cron.start("", append(args, flags...)...)
	d.orders = append(d.orders, order{p, slices.Contains(flags, "--outbox")})
	return p
}

func (d *day) sendBoth() {
	d.send("orders.new", "--timeout", "1s")
	d.send("orders.new", "--outbox").wait()
}

func (d *day) awaitWorkers() {
	d.send("orders.new", "--wait", "--timeout", "1m").wantExit(0)
}

func (d *day) misspell() {
	d.send("oders.new").wantExit(7)
	d.cron.awaitEmptyOutbox("shop") // because checked may remove waiting messages
	args := []string{"send", "--agent", "shop", "--topic", "oders.new", "--outbox", "plant", "typo"}
	d.cron.check(d.cron.checked("shop", args...), 7, []string{"NOT DELIVERED"}, args...)
}

func (d *day) compare() {
	for _, o := range d.orders {
		o.wait()
	}
	d.cron.awaitEmptyOutbox("shop")
	log, err := os.ReadFile(filepath.Join(d.cron.dir, "handled"))
	if err != nil {
		d.t.Fatal(err)
	}
	runs, last := make([][]string, len(d.orders)), 0
	for line := range strings.Lines(string(log)) {
		body, id, _ := strings.Cut(line, " ")
		n := atoi(d.t, body)
		runs[n] = append(runs[n], id)
		if d.orders[n].durable {
			if n < last {
				d.t.Errorf("order %d of the outbox was handled after %d", n, last)
			}
			last = n
		}
	}
	tally := make(map[string]int)
	for n, o := range d.orders {
		said, times := o.errOut.String(), len(runs[n])
		uncertain := strings.Contains(said, "UNKNOWN") || strings.Contains(said, "may have handled the message")
		mayRepeat := o.durable && d.stopMethod != bySIGTERM && len(slices.Compact(runs[n])) == 1
		if o.code == 0 && times == 0 || o.code != 0 && !uncertain && times > 0 || times > 1 && !mayRepeat {
			d.t.Errorf("parley %s: exit code %d contradicts %d runs of the handler; standard error: %s", o.name, o.code, times, said)
		}
		tally[fmt.Sprintf("outbox=%v exit=%d uncertain=%v handled=%d", o.durable, o.code, uncertain, times)]++
	}
	for _, row := range slices.Sorted(maps.Keys(tally)) {
		d.t.Logf("%3d orders: %s", tally[row], row)
	}
}
