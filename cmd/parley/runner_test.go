//go:build unix

package main

import (
	"bytes"
	"context"
	"encoding/gob"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/cli"
	"github.com/parley-mesh/parley/test/tools/harness"
)

// A runner is a process that runs commands one after another, each with its own environment and directory. Starting a
// process for each of a thousand commands would dominate the time of these tests, so only a long run does that.
type runner struct {
	calls   *gob.Encoder
	results *gob.Decoder
	pipe    *os.File // the pipe from which results reads
}

type verbCall struct {
	Args, Env []string
	Dir       string
	Stdin     []byte
}

type verbResult struct {
	Out, Err string
	Code     int
}

// runners is a test's pool of idle runners.
type runners struct {
	t    *testing.T
	idle chan *runner
}

func (rs runners) run(c verbCall) (res verbResult, err error) {
	var r *runner
	select {
	case r = <-rs.idle:
	default:
		r = startRunner(rs.t)
	}
	_ = r.pipe.SetReadDeadline(time.Now().Add(waitLimit))
	if err = r.calls.Encode(c); err != nil {
		return res, err
	}
	if err = r.results.Decode(&res); err != nil {
		return res, err
	}
	select {
	case rs.idle <- r:
	default: // the pool is full; the runner is killed when the test finishes
	}
	return res, nil
}

func startRunner(t *testing.T) *runner {
	pipe := func() (r, w *os.File) {
		r, w, err := os.Pipe()
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _, _ = r.Close(), w.Close() })
		return r, w
	}
	stdin, calls := pipe()
	results, stdout := pipe()
	cmd := harness.Self(t, nil, "runner", nil)
	cmd.Stdin, cmd.Stdout = stdin, stdout
	cmd.Env = append(cmd.Env, "GORACE=halt_on_error=1") // the runner is killed, so no exit code would report a race
	harness.Launch(t, cmd)
	_, _ = stdin.Close(), stdout.Close()
	return &runner{gob.NewEncoder(calls), gob.NewDecoder(results), results}
}

// runVerbs is the main function of a runner.
func runVerbs(any) error {
	calls, results := gob.NewDecoder(os.Stdin), gob.NewEncoder(os.Stdout)
	for {
		var c verbCall
		if err := calls.Decode(&c); err != nil {
			return err
		}
		os.Clearenv()
		for _, entry := range c.Env {
			name, value, _ := strings.Cut(entry, "=")
			_ = os.Setenv(name, value)
		}
		if err := os.Chdir(c.Dir); err != nil {
			return err
		}
		var out, errs harness.Buffer
		code := cli.Run(context.Background(), append([]string{"parley"}, c.Args...), cli.Streams{Stdin: bytes.NewReader(c.Stdin), Stdout: &out, Stderr: &errs})
		if err := results.Encode(verbResult{out.String(), errs.String(), code}); err != nil {
			return err
		}
	}
}
