package main

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"net/rpc"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/parley-mesh/parley/cluster"
)

// A bed is what one cell is measured on: a new network, a directory with identities, and processes.
//
// Its methods do nothing after the first failure, which stays in err. A measurement is therefore
// a plain list of steps.
type bed struct {
	*network
	ctx     context.Context // ends all processes
	stop    context.CancelFunc
	link    link
	dir     string
	running []*exec.Cmd
	agents  [len(hostNames)]*exec.Cmd
	victim  string // the node that the measurement takes away
	err     error
}

// visitor is the identity of commands that join by themselves.
const visitor = "visitor"

func newBed(ctx context.Context, l link, dir string) (*bed, error) {
	for _, sub := range []string{"incoming", "sockets"} {
		if err := os.MkdirAll(filepath.Join(dir, sub), 0o700); err != nil {
			return nil, err
		}
	}
	n, err := newNetwork(l)
	if err != nil {
		return nil, err
	}
	b := &bed{network: n, link: l, dir: dir}
	b.ctx, b.stop = context.WithCancel(ctx)
	b.parley(near, "ca", "issue", "--init", "near", "far", "third", "other", visitor)
	return b, nil
}

func (b *bed) close() {
	b.stop()
	for _, cmd := range b.running {
		_ = cmd.Wait() // it was killed
	}
	b.network.close()
}

// fail records err, unless it is nil or not the first.
func (b *bed) fail(err error) {
	if b.err == nil {
		b.err = err
	}
}

// until waits for a condition.
func (b *bed) until(what string, done func() bool) {
	for b.err == nil && !done() {
		b.sleep(what, 10*time.Millisecond)
	}
}

func (b *bed) sleep(what string, d time.Duration) {
	if b.err != nil {
		return
	}
	select {
	case <-time.After(d):
	case <-b.ctx.Done():
		b.fail(fmt.Errorf("%s: %w", what, context.Cause(b.ctx)))
	}
}

// environment keeps the program away from the user's own agents and settings.
func (b *bed) environment() []string {
	return []string{"PARLEY_SOCKET_DIR=" + filepath.Join(b.dir, "sockets"), "XDG_CONFIG_HOME=" + b.dir, "HOME=" + b.dir,
		"PARLEY_HTTP_TOKEN=" + gatewayToken}
}

func (b *bed) command(program string, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(b.ctx, program, args...)
	cmd.Dir = b.dir
	cmd.Env = b.environment()
	return cmd
}

// spawn starts a process that runs until the bed closes. Its errors go to the host's log.
func (b *bed) spawn(host int, cmd *exec.Cmd) {
	if b.err != nil {
		return
	}
	log, err := os.OpenFile(b.logOf(host), os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
	if err != nil {
		b.fail(err)
		return
	}
	defer log.Close()
	cmd.Stderr = log
	if err := b.hosts[host].start(cmd); err != nil {
		b.fail(err)
		return
	}
	b.running = append(b.running, cmd)
}

func (b *bed) logOf(host int) string { return filepath.Join(b.dir, hostNames[host]+".log") }

func (b *bed) log(host int) string {
	log, _ := os.ReadFile(b.logOf(host)) // a host without processes has none
	return string(log)
}

var failureLine = regexp.MustCompile(`member failed.* peer=(\w+)`)

// failedAt returns the nodes that the node of a host has ever listed as failed.
func (b *bed) failedAt(host int) (names []string) {
	for _, match := range failureLine.FindAllStringSubmatch(b.log(host), -1) {
		names = append(names, match[1])
	}
	return names
}

// listedAsFailed reports whether any node has listed another as failed. The victim counts as neither.
func (b *bed) listedAsFailed() bool {
	for host, name := range hostNames {
		if name != b.victim && slices.ContainsFunc(b.failedAt(host), func(failed string) bool { return failed != b.victim }) {
			return true
		}
	}
	return false
}

// parley runs the program to its end, and returns the time that it took.
func (b *bed) parley(host int, args ...string) time.Duration {
	if b.err != nil {
		return 0
	}
	var output bytes.Buffer
	cmd := b.command(*program, args...)
	cmd.Stdout, cmd.Stderr = &output, &output
	began := time.Now()
	err := b.hosts[host].start(cmd)
	if err == nil {
		err = cmd.Wait()
	}
	if err != nil {
		b.fail(fmt.Errorf("parley %s: %w: %s", args[0], errors.Join(context.Cause(b.ctx), err), strings.TrimSpace(output.String())))
	}
	return time.Since(began)
}

func gossipAddress(host int) string { return address(host).String() + ":7946" }

// profile is the timing of gossip that the manual advises for the link.
func (b *bed) profile() cluster.Profile {
	if b.link.rtt > 500*time.Millisecond {
		return cluster.WAN
	}
	return cluster.LAN
}

// agent starts an agent and waits until it has joined far.
func (b *bed) agent(host int) {
	name := hostNames[host]
	args := []string{"agent", "--identity", name, "--bind", "0.0.0.0:7946", "--profile", string(b.profile()),
		"--ready-file", name + ".ready", "--files", "incoming", "--http", gatewayAddress, "--print", "on"}
	if host != far {
		args = append(args, "--join", gossipAddress(far))
	}
	b.agents[host] = b.command(*program, args...)
	b.spawn(host, b.agents[host])
	b.until("start the agent "+name, func() bool {
		_, err := os.Stat(filepath.Join(b.dir, name+".ready"))
		return err == nil
	})
}

// writeFile makes the file that cp and plain TCP carry.
func (b *bed) writeFile(size int) {
	f, err := os.Create(filepath.Join(b.dir, fileName))
	if err != nil {
		b.fail(err)
		return
	}
	_, err = io.CopyN(f, rand.Reader, int64(size))
	b.fail(errors.Join(err, f.Sync(), f.Close()))
}

// A remote calls the methods of a Station.
type remote struct {
	bed    *bed
	client *rpc.Client
}

// station starts a process of this program on a host.
func (b *bed) station(host int) remote {
	self, err := os.Executable()
	b.fail(err)
	cmd := b.command(self, stationArgument)
	in, err := cmd.StdinPipe()
	b.fail(err)
	out, err := cmd.StdoutPipe()
	b.fail(err)
	b.spawn(host, cmd)
	if b.err != nil {
		return remote{bed: b}
	}
	return remote{b, rpc.NewClient(pipes{out, in})}
}

// node starts a station with a node that has joined far.
func (b *bed) node(host int) remote {
	r := b.station(host)
	r.do("StartNode", NodeOptions{Host: host, Profile: b.profile()})
	return r
}

// call calls a method of the station. It returns when the bed's context ends, since that kills the station.
func (r remote) call(method string, argument, result any) {
	if r.bed.err != nil {
		return
	}
	if err := r.client.Call("Station."+method, argument, result); err != nil {
		if r.bed.ctx.Err() != nil {
			err = context.Cause(r.bed.ctx)
		}
		r.bed.fail(fmt.Errorf("%s: %w", method, err))
	}
}

// do calls a method whose result is the time that it took.
func (r remote) do(method string, argument any) (took time.Duration) {
	r.call(method, argument, &took)
	return took
}

func (r remote) count() (c Count) {
	r.call("Count", none, &c)
	return c
}
