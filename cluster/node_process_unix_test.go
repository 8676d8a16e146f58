//go:build unix

package cluster

import (
	"bufio"
	"io"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

// The test suspends a real process for long enough that its peers list it as failed.
func TestSuspendedProcessRejoins(t *testing.T) {
	testwait.Heavy(t)
	t.Parallel()
	nodes := startCluster(t, "node1", "node2")
	log := &recorder{}
	cmd := child(t, "node3", nodes[0], log)
	waitStatus(t, nodes[1], "node3", Alive)
	if err := cmd.Process.Signal(syscall.SIGSTOP); err != nil {
		t.Fatal(err)
	}
	waitStatus(t, nodes[0], "node3", Failed)
	waitStatus(t, nodes[1], "node3", Failed)
	time.Sleep(2 * time.Second) // long enough to count as a pause rather than a slow machine
	if err := cmd.Process.Signal(syscall.SIGCONT); err != nil {
		t.Fatal(err)
	}
	waitStatus(t, nodes[0], "node3", Alive)
	waitStatus(t, nodes[1], "node3", Alive)
	testwait.For(t, "the node logs the pause", func() bool { return log.has("this process was paused") })
	if err := cmd.Process.Signal(syscall.SIGTERM); err != nil {
		t.Fatal(err)
	}
	waitStatus(t, nodes[0], "node3", Left)
	waitStatus(t, nodes[1], "node3", Left)
}

// A stalled machine suspends all its processes together. No node may list another as failed afterwards.
func TestAllProcessesStalled(t *testing.T) {
	testwait.LongOnly(t)
	t.Parallel()
	seed, log := start(t, "seed"), &recorder{}
	children := []*exec.Cmd{child(t, "node1", seed, log), child(t, "node2", seed, log), child(t, "node3", seed, log)}
	must(t, seed.Leave(testContext(t)))
	signal := func(s syscall.Signal, then time.Duration) {
		for _, c := range children {
			must(t, c.Process.Signal(s))
		}
		time.Sleep(then)
	}
	for range 4 {
		signal(syscall.SIGSTOP, 3*time.Second)
		signal(syscall.SIGCONT, time.Millisecond)
	}
	if time.Sleep(4 * time.Second); log.has("member failed", "peer=node") {
		t.Error("a stalled node listed another as failed")
	}
}

// child runs a node in a separate process, which logs to log.
func child(t testing.TB, name string, seed *Node, log io.Writer) *exec.Cmd {
	t.Helper()
	cmd := exec.Command(os.Args[0])
	cmd.Env = append(os.Environ(), childEnv+"="+name+" "+seed.settings.Cluster+" "+seed.Addr())
	cmd.Stderr = log
	out, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = cmd.Process.Signal(syscall.SIGCONT)
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
	})
	line, _ := bufio.NewReader(out).ReadString('\n')
	if !strings.HasPrefix(line, "addr ") {
		t.Fatalf("child %s printed %q, want its address", name, line)
	}
	return cmd
}

// cpu returns the CPU time that this process has used.
func cpu() time.Duration {
	var u syscall.Rusage
	_ = syscall.Getrusage(syscall.RUSAGE_SELF, &u)
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}
