package main

import (
	"encoding/json"
	"os"
	"os/exec"

	"github.com/parley-mesh/parley/bench/internal/rig"
	"github.com/parley-mesh/parley/bench/jobs/roles"
)

// language is that of the producer and the worker.
type language string

const (
	goClients     language = "go"
	pythonClients language = "python"
)

// roleCommand is the first argument with which this program runs as a producer or a worker. The second is a [roles.Config].
const roleCommand = "role"

// command returns the command of a system's producer or worker.
func (l language) command(r *rig.Rig, role string, s system, config roles.Config) *exec.Cmd {
	if l == goClients {
		return r.Command(rig.Must(os.Executable()), roleCommand, string(rig.Must(json.Marshal(config))))
	}
	args := []string{role, s.String(), config.Addr}
	if config.Driver == roles.Agent {
		args = append(args, config.Program)
	}
	return r.Python("jobs/roles.py", args...)
}

func runRole(encodedConfig string) {
	var config roles.Config
	rig.Check(json.Unmarshal([]byte(encodedConfig), &config))
	roles.Run(config)
}
