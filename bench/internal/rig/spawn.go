package rig

import (
	"bufio"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
)

// Spawn runs this program as a child process with args, and returns the address that the child passes to [Serve].
func Spawn(args ...string) (addr string, stop func()) {
	return SpawnCommand(exec.Command(Must(os.Executable()), args...))
}

// SpawnCommand is like [Spawn] for any command that calls [Serve].
func SpawnCommand(cmd *exec.Cmd) (addr string, stop func()) {
	cmd.Stderr = os.Stderr
	in, out := Must(cmd.StdinPipe()), Must(cmd.StdoutPipe())
	Check(cmd.Start())
	return strings.TrimSpace(Must(bufio.NewReader(out).ReadString('\n'))), func() {
		Check(in.Close())
		Check(cmd.Wait())
	}
}

// Serve reports addr to the parent's [Spawn], and exits the process when the parent stops it or exits.
// It calls the functions in atExit first.
func Serve(addr string, atExit ...func()) {
	fmt.Println(addr)
	Must(io.Copy(io.Discard, os.Stdin))
	for _, f := range atExit {
		f()
	}
	os.Exit(0)
}
