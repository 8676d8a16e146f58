// Command overlay prepares a deterministic Go runtime for the simulation in test/sim/seeds.
//
//	overlay DIR
//
// It writes edited copies of a few runtime files to DIR, along with DIR/overlay.json for the -overlay flag
// of the go command. The installed Go is not changed. A program that is built with the overlay runs a
// synctest bubble identically every time, provided that GOMAXPROCS is 1 and the garbage collector does not run.
//
// The result is only fit for tests: hashes are predictable, and goroutines are never preempted.
package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"go/version"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
)

// toolchain holds the output of "go env" that determines whether the edits apply.
type toolchain struct {
	GOVERSION, GOOS, GOARCH, GOROOT, GOMODCACHE string
}

func main() {
	if len(os.Args) != 2 {
		fmt.Fprintln(os.Stderr, "usage: overlay DIR")
		os.Exit(2)
	}
	if err := run(os.Args[1]); err != nil {
		fmt.Fprintln(os.Stderr, "overlay:", err)
		os.Exit(1)
	}
}

func run(dir string) error {
	output, err := exec.Command("go", "env", "-json").Output()
	if err != nil {
		return fmt.Errorf("go env: %w", err)
	}
	var installed toolchain
	if err := json.Unmarshal(output, &installed); err != nil {
		return fmt.Errorf("go env: %w", err)
	}
	if err := installed.check(); err != nil {
		return err
	}
	return writeOverlay(dir, filepath.Join(installed.GOROOT, "src"), edits)
}

// check returns an error if the edits were not written for this toolchain.
func (t toolchain) check() error {
	platform := t.GOOS + "/" + t.GOARCH
	if version.Lang(t.GOVERSION) != supportedVersion || platform != supportedPlatform {
		return fmt.Errorf("exact replay needs %s on %s, but this is %s on %s; to port it, see .ci/overlay/edits.go",
			supportedVersion, supportedPlatform, t.GOVERSION, platform)
	}
	if strings.HasPrefix(t.GOROOT, t.GOMODCACHE+"/") {
		return errors.New("the go command cannot overlay a toolchain that it downloaded into the module cache; install " + t.GOVERSION)
	}
	return nil
}

// writeOverlay applies edits to copies of the files in src, and writes the copies and overlay.json to dir.
func writeOverlay(dir, src string, edits []edit) error {
	copies := make(map[string]string) // by the path of the original
	for _, e := range edits {
		original := filepath.Join(src, e.file)
		input, isEdited := copies[original]
		if !isEdited {
			input = original
		}
		text, err := os.ReadFile(input)
		if err != nil {
			return err
		}
		if !strings.Contains(string(text), e.old) {
			return fmt.Errorf("this version of Go is not supported: %s does not contain %q; update .ci/overlay/edits.go", original, e.old)
		}
		copies[original] = filepath.Join(dir, strings.ReplaceAll(e.file, "/", "_"))
		if err := os.WriteFile(copies[original], []byte(strings.ReplaceAll(string(text), e.old, e.new)), 0o644); err != nil {
			return err
		}
	}
	index, err := json.Marshal(map[string]any{"Replace": copies})
	if err != nil {
		return err
	}
	return os.WriteFile(filepath.Join(dir, "overlay.json"), index, 0o644)
}
