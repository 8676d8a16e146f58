// Package rig starts the processes of a benchmark, and reads what they have used: agents, NATS servers and client programs.
//
// A failure panics, so a deferred [Rig.Close] cleans up. No child outlives the benchmark.
package rig

import (
	"log"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"
)

// patience is the longest wait for a child.
const patience = 2 * time.Minute

// Rig has the files and processes of a run.
type Rig struct {
	dir      string
	root     string // of the repository
	parley   string
	children []*Process
}

// New returns a rig for a parley program. If none is named, it builds the one of this repository.
func New(parley string) *Rig {
	r := &Rig{root: goOutput("list", "-m", "-f", "{{.Dir}}", "github.com/parley-mesh/parley")}
	if parley != "" {
		r.parley = Must(filepath.Abs(Must(exec.LookPath(parley))))
	}
	r.dir = Must(os.MkdirTemp("", "bench"))
	if parley == "" {
		r.parley = r.Path("parley")
		goOutput("build", "-C", r.root, "-o", r.parley, "./cmd/parley")
	}
	return r
}

// NewWithoutAgents returns a rig that starts no agents, and so does not build the parley program.
func NewWithoutAgents() *Rig { return &Rig{dir: Must(os.MkdirTemp("", "bench"))} }

func goOutput(args ...string) string {
	cmd := exec.Command("go", args...)
	cmd.Stderr = os.Stderr
	return strings.TrimSpace(string(Must(cmd.Output())))
}

// Close ends all children and removes the run's files.
func (r *Rig) Close() {
	r.StopAll()
	Check(os.RemoveAll(r.dir))
}

// StopAll ends all children, the youngest first.
func (r *Rig) StopAll() {
	for _, child := range slices.Backward(r.children) {
		child.Stop()
	}
	r.children = nil
}

// Parley returns the path of the program that is measured.
func (r *Rig) Parley() string { return r.parley }

// Path returns the path of a file in the run's directory.
func (r *Rig) Path(name string) string { return filepath.Join(r.dir, name) }

// NewDir returns an empty directory within that of the run.
func (r *Rig) NewDir() string { return Must(os.MkdirTemp(r.dir, "")) }

// Save writes a file in the run's directory, and returns its path.
func (r *Rig) Save(name, text string) string {
	Check(os.WriteFile(r.Path(name), []byte(text), 0o600))
	return r.Path(name)
}

// Command returns a command that runs in the run's directory, and sees none of the user's settings.
func (r *Rig) Command(name string, args ...string) *exec.Cmd {
	cmd := exec.Command(name, args...)
	cmd.Dir = r.dir
	cmd.Env = []string{"HOME=" + r.dir, "PATH=" + os.Getenv("PATH")}
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	return cmd
}

// Wrapper is a command that replaces itself with the command behind it, such as nsenter. Nil is none.
type Wrapper []string

// Wrap puts w before cmd, and returns cmd.
func (w Wrapper) Wrap(cmd *exec.Cmd) *exec.Cmd {
	if len(w) > 0 {
		cmd.Args = slices.Concat(w, []string{cmd.Path}, cmd.Args[1:])
		cmd.Path = Must(exec.LookPath(w[0]))
	}
	return cmd
}

// Run runs cmd to its end, and returns its standard output.
func Run(cmd *exec.Cmd) string {
	var out, complaints strings.Builder
	cmd.Stdout = &out
	cmd.Stderr = &complaints
	Check(cmd.Start())
	limit := time.AfterFunc(patience, func() { _ = cmd.Process.Kill() })
	defer limit.Stop()
	if err := cmd.Wait(); err != nil {
		log.Panicf("%s: %v\n%s", cmd, err, &complaints)
	}
	return out.String()
}

// FreeAddr returns an unused address on loopback, and its port.
func FreeAddr() (addr, port string) {
	l := Must(net.Listen("tcp", "127.0.0.1:0"))
	defer l.Close()
	_, port, _ = net.SplitHostPort(l.Addr().String())
	return l.Addr().String(), port
}

// Await polls until isReady returns true.
func Await(what string, isReady func() bool) {
	deadline := time.Now().Add(patience)
	for !isReady() {
		if time.Now().After(deadline) {
			log.Panicf("%s is not ready after %v", what, patience)
		}
		time.Sleep(20 * time.Millisecond)
	}
}

// Must returns v, or ends the run for an error.
func Must[T any](v T, err error) T {
	Check(err)
	return v
}

// Check ends the run for an error.
func Check(err error) {
	if err != nil {
		log.Panic(err)
	}
}
