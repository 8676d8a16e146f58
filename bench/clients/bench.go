package main

import (
	"bufio"
	"fmt"
	"log"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// bench has the files and processes of a run.
type bench struct {
	dir, root string // the run's own directory, and that of the repository
	parley    string
	children  []*exec.Cmd
}

func newBench(parley string) *bench {
	b := &bench{dir: must(os.MkdirTemp("", "bench")), parley: parley}
	b.root = strings.TrimSpace(string(must(exec.Command("go", "list", "-m", "-f", "{{.Dir}}", "github.com/parley-mesh/parley").Output())))
	if parley == "" {
		b.parley = filepath.Join(b.dir, "parley")
		check(b.command("go", "build", "-C", b.root, "-o", b.parley, "./cmd/parley").Run())
	}
	return b
}

func (b *bench) close() {
	for _, child := range b.children {
		stop(child)
	}
	check(os.RemoveAll(b.dir))
}

func stop(child *exec.Cmd) {
	_ = child.Process.Kill() // it may have ended
	_ = child.Wait()
}

// command returns a child that ends with this process.
func (b *bench) command(name string, args ...string) *exec.Cmd {
	cmd := exec.Command(name, args...)
	cmd.Dir, cmd.Stderr = b.dir, os.Stderr
	cmd.Env = append(os.Environ(), "PYTHONDONTWRITEBYTECODE=1", "PYTHONPATH="+filepath.Join(b.root, "clients/python/src"))
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	return cmd
}

// start starts a child and returns its first line of output.
func start(cmd *exec.Cmd) string {
	out := must(cmd.StdoutPipe())
	check(cmd.Start())
	line, err := bufio.NewReader(out).ReadString('\n')
	if err != nil {
		log.Fatalf("%s has not started: %v", cmd, err)
	}
	return strings.TrimSpace(line)
}

// client returns the command of a client program in a role.
func (b *bench) client(language string, args ...string) *exec.Cmd {
	if language == "Python" {
		return b.command("python3", append([]string{filepath.Join(b.root, "bench/clients/load.py")}, args...)...)
	}
	return b.command(must(os.Executable()), args...)
}

// measureRound takes each row once. An echo service runs while its language has the turn.
func (b *bench) measureRound(rows []*row, systems []*system, duration time.Duration) {
	var services []*exec.Cmd
	stopServices := func() {
		for _, service := range services {
			stop(service)
		}
		services = nil
	}
	defer stopServices()
	for i, r := range rows {
		if i == 0 || rows[i-1].language != r.language {
			stopServices()
			for _, s := range systems {
				service := b.client(r.language, "serve", s.protocol, s.addrs[1])
				start(service)
				services = append(services, service)
			}
			time.Sleep(time.Second) // for the news of the services to reach the other agent or server
		}
		for _, s := range systems {
			r.samples[s.name] = append(r.samples[s.name], b.measure(r, s, duration))
		}
	}
}

// measure runs a client program. That warms up for as long as it measures, and prints the number
// of all its messages and the figure.
func (b *bench) measure(r *row, s *system, duration time.Duration) (result sample) {
	size, seconds := strconv.Itoa(r.size), fmt.Sprint(duration.Seconds())
	cmd := b.client(r.language, "request", s.protocol, s.addrs[0], r.to, size, seconds, strconv.Itoa(r.outstanding))
	if r.to == "" {
		cmd = b.client(r.language, "publish", s.protocol, s.addrs[0], s.addrs[1], size, seconds)
	}
	before := cpuTime(s.processes)
	out, err := cmd.Output()
	if err != nil {
		log.Fatalf("%s with %s, %s, %d B: %v", r.name, s.name, r.language, r.size, err)
	}
	var messages float64
	must(fmt.Sscan(string(out), &messages, &result.figure))
	result.cpu = float64((cpuTime(s.processes) - before).Microseconds()) / messages
	return result
}

// cpuTime returns what the processes have used so far.
func cpuTime(processes []*exec.Cmd) (sum time.Duration) {
	for _, p := range processes {
		const schedulerClock = 2 // see clock_getcpuclockid(3)
		var t unix.Timespec
		check(unix.ClockGettime(int32(^p.Process.Pid<<3|schedulerClock), &t))
		sum += time.Duration(t.Nano())
	}
	return sum
}
