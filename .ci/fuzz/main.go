// Command fuzz runs all fuzz targets: each once for a while, or in turns until all together
// have had so many executions. At the end, and when it is interrupted, it prints what each had.
package main

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"time"
)

const (
	turn  = time.Minute
	first = 10_000 // executions in the first turn, from which the next ones are reckoned
)

type target struct {
	pkg, name string
	dir       string // of the package
	binary    string
	cache     string // of inputs that were interesting

	next        int // executions in the next turn
	execs       int
	interesting int // inputs that reached something new
	failed      bool
}

func main() {
	execs := flag.Int("execs", 0, "executions of all targets together")
	each := flag.Duration("time", 0, "or a time for each, once")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err := run(ctx, *execs, *each)
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "fuzz:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context, execs int, each time.Duration) error {
	dir, err := os.MkdirTemp("", "fuzz")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	targets, err := build(ctx, dir)
	if err != nil {
		return err
	}
	total, failed := 0, 0
	for more := true; more && failed < len(targets); more = total < execs {
		for _, t := range targets {
			if t.failed || ctx.Err() != nil || each == 0 && total >= execs {
				continue
			}
			long := each.String()
			if each == 0 {
				long = strconv.Itoa(min(t.next, execs-total)) + "x"
			}
			before := t.execs
			t.fuzz(ctx, long)
			if t.failed {
				failed++
			}
			total += t.execs - before
			fmt.Printf("%s %s %s: %d executions, %d in all\n", time.Now().Format(time.DateTime), t.pkg, t.name, t.execs-before, total)
		}
		if ctx.Err() != nil {
			break
		}
	}
	fmt.Printf("\n%-70s %12s %16s\n", "target", "executions", "new interesting")
	for _, t := range targets {
		result := "passed"
		if t.failed {
			result = "FAILED"
		}
		fmt.Printf("%-70s %12d %16d  %s\n", t.pkg+" "+t.name, t.execs, t.interesting, result)
	}
	fmt.Printf("%d targets, %d executions, %d failed\n", len(targets), total, failed)
	if failed > 0 {
		return errors.New("there are failures")
	}
	return ctx.Err()
}

var declared = regexp.MustCompile(`(?m)^func (Fuzz\w+)\(`)

// instrument has the fuzzer see which code of ours an input reaches. "go test -fuzz" has it see
// all libraries as well, and then it spends nine tenths of its time on looking.
const instrument = "-gcflags=./...=-d=libfuzzer"

// build finds the targets and builds the tests of their packages into dir.
func build(ctx context.Context, dir string) (all []*target, err error) {
	out, err := exec.CommandContext(ctx, "go", "env", "GOCACHE").Output()
	if err != nil {
		return nil, err
	}
	cache := filepath.Join(strings.TrimSpace(string(out)), "fuzz")
	if out, err = exec.CommandContext(ctx, "go", "list", "-tags=integration", "-f", "{{.ImportPath}}\t{{.Dir}}", "./...").Output(); err != nil {
		return nil, err
	}
	for line := range strings.Lines(string(out)) {
		pkg, where, _ := strings.Cut(strings.TrimSpace(line), "\t")
		files, err := filepath.Glob(filepath.Join(where, "*_test.go"))
		if err != nil {
			return nil, err
		}
		var names []string
		for _, file := range files {
			text, err := os.ReadFile(file)
			if err != nil {
				return nil, err
			}
			for _, match := range declared.FindAllSubmatch(text, -1) {
				names = append(names, string(match[1]))
			}
		}
		if len(names) == 0 {
			continue
		}
		binary := filepath.Join(dir, strings.ReplaceAll(pkg, "/", "_")+".test")
		if out, err := exec.CommandContext(ctx, "go", "test", "-tags=integration", "-c", instrument, "-o", binary, pkg).CombinedOutput(); err != nil {
			return nil, fmt.Errorf("%s: %w\n%s", pkg, err, out)
		}
		for _, name := range names {
			all = append(all, &target{pkg: pkg, name: name, dir: where, binary: binary, cache: filepath.Join(cache, pkg), next: first})
		}
	}
	return all, nil
}

var progress = regexp.MustCompile(`execs: (\d+) .*new interesting: (\d+)`)

// late matches the report of a fuzzer that mistook the end of its own time for a failure.
var late = regexp.MustCompile(`(?m)^--- FAIL: Fuzz\w+ \(.*\)\n    context deadline exceeded\n`)

// fuzz runs the target for that long, which is as go test -fuzztime takes it.
func (t *target) fuzz(ctx context.Context, long string) {
	var out bytes.Buffer
	cmd := exec.CommandContext(ctx, t.binary, "-test.run=^$", "-test.fuzz=^"+t.name+"$", "-test.fuzztime="+long, "-test.fuzzminimizetime=1000x", "-test.fuzzcachedir="+t.cache)
	cmd.Dir, cmd.Stdout, cmd.Stderr = t.dir, &out, &out
	cmd.Cancel = func() error { return cmd.Process.Signal(os.Interrupt) }
	begin := time.Now()
	err := cmd.Run()
	execs := 0
	if all := progress.FindAllStringSubmatch(out.String(), -1); len(all) > 0 {
		last := all[len(all)-1]
		execs, _ = strconv.Atoi(last[1])
		interesting, _ := strconv.Atoi(last[2])
		t.execs += execs
		t.interesting += interesting
	}
	switch {
	case err == nil, late.MatchString(out.String()) && !strings.Contains(out.String(), "Failing input written"):
		t.next = cmp.Or(int(float64(execs)*turn.Seconds()/time.Since(begin).Seconds()), first)
	case ctx.Err() == nil:
		t.failed = true
		fmt.Print(out.String())
	}
}
