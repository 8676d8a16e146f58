//go:build unix

package main

import (
	"encoding/json"
	"fmt"
	"os"
	"time"

	"github.com/parley-mesh/parley/test/tools/history"
)

// playWorker is an environment variable that makes the test binary a long-lived worker. Its value is the node's name.
const playWorker = "PARLEY_CHILD_PLAY_WORKER"

// recordingWorker answers the messages on standard input, and records them in a per-process file.
func recordingWorker(node string) (exitCode int) {
	process := fmt.Sprint(node, "-", os.Getpid())
	log, err := history.OpenLog(process+".history", process)
	if err != nil {
		panic(err)
	}
	self := log.Node(node, uint64(os.Getpid()))
	self.Enter("@workers")
	for in, out := json.NewDecoder(os.Stdin), json.NewEncoder(os.Stdout); ; {
		var line struct {
			ID     string `json:"id"`
			Text   string `json:"body,omitempty"`
			Binary []byte `json:"body_base64"`
		}
		if in.Decode(&line) != nil {
			return 0
		}
		m, handling, ok := self.Handle(append(line.Binary, line.Text...))
		if !ok {
			return 1
		}
		time.Sleep(20 * time.Millisecond)
		handling.Done(nil)
		line.Text, line.Binary = "", m.Reply(node, history.MinSize).Append(nil)
		_ = out.Encode(line) // if the agent has exited, the next read fails
	}
}
