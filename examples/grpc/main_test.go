package main

import (
	"os"
	"runtime"
	"testing"

	"github.com/parley-mesh/parley/examples/internal/readme"
	"github.com/parley-mesh/parley/test/tools/harness"
)

// asProgram is the variable that makes the test binary run main, which saves linking the program.
const asProgram = "EXAMPLE_AS_PROGRAM"

func TestMain(m *testing.M) {
	if os.Getenv(asProgram) != "" {
		main()
		return
	}
	m.Run()
}

// The README's client survives kill -9 of its server.
func TestProcesses(t *testing.T) {
	if runtime.GOOS == "windows" {
		t.Skip("Windows cannot interrupt another process")
	}
	program, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	machine := harness.NewMachine(t)
	machine.Env = append(machine.Env, asProgram+"=1")
	commands := readme.Arguments(t, "README.md", 2)
	server, client := machine.Start(program, commands[0]...), machine.Start(program, commands[1]...)
	server.Await("^b checks\nb watches$")
	client.Await("^check: SERVING\nwatch: SERVING$")

	server.Kill()
	server = machine.Start(program, commands[0]...)
	server.Await("^b checks\nb watches$")
	client.Await("^lost: .*\ncheck: SERVING\nwatch: SERVING$")

	server.Interrupt()
	server.End(0)
	client.Interrupt()
	client.End(0)
}
