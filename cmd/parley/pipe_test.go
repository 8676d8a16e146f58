//go:build integration && unix

package main

import (
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/transfer/files"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

// startFrom is like start, but reads standard input from a file.
func (h *host) startFrom(stdin *os.File, args ...string) *process {
	h.t.Helper()
	p := &process{t: h.t, name: strings.Join(args, " "), done: make(chan struct{})}
	p.cmd = exec.Command(os.Args[0], args...)
	p.cmd.Env, p.cmd.Dir, p.cmd.Stdin = h.env, h.dir, stdin
	p.run()
	return p
}

// noise writes a file of n random bytes, and returns its path and contents.
func (h *host) noise(name string, n int) (path string, b []byte) {
	h.t.Helper()
	b = make([]byte, n)
	_, _ = rand.NewChaCha8([32]byte{1}).Read(b)
	path = filepath.Join(h.dir, name)
	if err := os.WriteFile(path, b, 0o600); err != nil {
		h.t.Fatal(err)
	}
	return path, b
}

func TestPipe(t *testing.T) {
	h := newHost(t)
	h.pair()
	path, all := h.noise("noise", 5<<20)
	file, err := os.Open(path)
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	two := h.start("from two", "pipe", "--agent", "node2")
	rival := h.start("from two", "pipe", "--agent", "node2")
	testwait.For(t, "one of two pipes on a topic is rejected", func() bool { return two.hasExited() || rival.hasExited() })
	if two.hasExited() {
		two, rival = rival, two
	}
	rival.wantExit(8)
	rival.awaitStderr("--topic")
	one := h.startFrom(file, "pipe", "--agent", "node1", "node2", "--timeout", "30s")
	one.wantExit(0)
	two.wantExit(0)
	if one.out.String() != "from two" || two.out.String() != string(all) {
		t.Errorf("got %d and %d bytes, want each side to print the other's input", len(one.out.String()), len(two.out.String()))
	}
	if !strings.Contains(two.errOut.String(), "joined with node1") || !strings.Contains(one.errOut.String(), "joined with node2") {
		t.Errorf("got %q and %q, want each side to report its peer", one.errOut.String(), two.errOut.String())
	}
	h.fails(7, []string{"no pipe is waiting", "pipe"}, "pipe", "--agent", "node1", "node2")
	h.fails(3, []string{"nobody"}, "pipe", "--agent", "node1", "nobody")
	h.fails(1, []string{"--topic"}, "pipe", "--agent", "node1", "node2", "--topic", "a\x01")

	// If one side is killed midway, the other side fails.
	in, feed, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer in.Close()
	defer feed.Close()
	one = h.startFrom(in, "pipe", "--agent", "node1", "node2", "--topic", "x", "--wait", "--timeout", waitLimit.String())
	two = h.startFrom(in, "pipe", "--agent", "node2", "--topic", "x")
	two.awaitStderr("joined")
	one.kill()
	two.wantExit(7)
	two = h.startFrom(in, "pipe", "--agent", "node2", "--topic", "y")
	two.awaitStderr("waiting for a pipe")
	two.signal(syscall.SIGINT)
	two.wantExit(130)
}

func TestCopy(t *testing.T) {
	h := newHost(t)
	incoming := filepath.Join(h.dir, "incoming")
	if err := os.Mkdir(incoming, 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.Mkdir(filepath.Join(incoming, "directory"), 0o700); err != nil {
		t.Fatal(err)
	}
	one := h.agent("node1")
	two := h.agent("node2", "--join", one.addr, "--files", incoming)
	path, all := h.noise("noise", 3<<20+7)
	received := func(name string, want []byte) {
		t.Helper()
		if got, err := os.ReadFile(filepath.Join(incoming, name)); err != nil || !bytes.Equal(got, want) {
			t.Errorf("%s: got %d bytes, want the %d that were sent: %v", name, len(got), len(want), err)
		}
	}
	r := h.do("cp", "--agent", "node1", path, "node2:")
	if r.code != 0 || r.out != "" || !strings.Contains(r.err, "noise is at node2") {
		t.Fatalf("got %+v, want success and a note that the file is at node2", r)
	}
	received("noise", all)
	if err := os.Chmod(path, 0o644); err != nil {
		t.Fatal(err)
	}
	first, _ := os.Stat(filepath.Join(incoming, "noise"))
	h.must("cp", "--agent", "node1", path, "node2:")
	if again, err := os.Stat(filepath.Join(incoming, "noise")); err != nil || !os.SameFile(first, again) || again.Mode() != 0o644 {
		t.Errorf("the file was sent again, or lost its mode: %+v, %v", again, err)
	}
	h.must("cp", "--agent", "node1", path, "node2:other name")
	received("other name", all)
	empty := filepath.Join(h.dir, "empty")
	if err := os.WriteFile(empty, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	h.must("cp", "--agent", "node1", empty, "node2:noise")
	received("noise", nil)

	h.fails(7, []string{"does not accept files", "--files"}, "cp", "--agent", "node2", path, "node1:")
	h.fails(3, []string{"nobody"}, "cp", "--agent", "node1", path, "nobody:")
	h.fails(1, []string{"no such file"}, "cp", "--agent", "node1", path+"x", "node2:")
	h.fails(1, []string{"NODE:"}, "cp", "--agent", "node1", path, "node2")
	h.fails(1, []string{"not a valid file name"}, "cp", "--agent", "node1", path, "node2:../x")
	h.fails(1, []string{"is a directory", "tar c"}, "cp", "--agent", "node1", h.dir, "node2:")
	h.fails(1, []string{"not a regular file", "parley pipe node2"}, "cp", "--agent", "node1", "-", "node2:")
	h.fails(1, []string{"and cannot fetch them"}, "cp", "--agent", "node1", "node2:noise", ".")
	h.fails(7, []string{"did not accept the file", "directory already exists"}, "cp", "--agent", "node1", path, "node2:directory")
	h.fails(1, []string{"--files"}, "agent", "--name", "node3", "--files", path)

	// The receiver is killed midway and restarted.
	path, all = h.noise("large", testwait.Size(24, 96)<<20)
	var report struct {
		Bytes   int64
		SHA256  string
		Resumed int
		Path    string
	}
	for report.Resumed == 0 { // repeat if the copy finished before the kill
		_ = os.Remove(filepath.Join(incoming, "large"))
		sending := h.start("", "cp", "--agent", "node1", path, "node2:", "--json", "--retry", waitLimit.String())
		for deadline := time.Now().Add(waitLimit); partSize(incoming) < 1<<20 && !sending.hasExited(); time.Sleep(time.Millisecond) {
			if time.Now().After(deadline) {
				t.Fatal("no data arrived")
			}
		}
		two.kill()
		two = h.agent("node2", "--join", one.addr, "--files", incoming)
		sending.wantExit(0)
		if err := json.Unmarshal([]byte(sending.out.String()), &report); err != nil {
			t.Fatalf("%q: %v", sending.out.String(), err)
		}
	}
	received("large", all)
	if report.Bytes != int64(len(all)) || report.Path != filepath.Join(incoming, "large") {
		t.Errorf("got %+v, want the full size and the destination path", report)
	}
	if n := partSize(incoming); n != 0 {
		t.Errorf("a partial file of %d bytes remains", n)
	}
}

func TestShortAbandonedCopyLeavesNoPartialFile(t *testing.T) {
	h := newHost(t)
	incoming := filepath.Join(h.dir, "incoming")
	if err := os.Mkdir(incoming, 0o700); err != nil {
		t.Fatal(err)
	}
	one := h.agent("node1")
	h.agent("node2", "--join", one.addr, "--files", incoming)
	begun := `{"name":"x","size":1000000}` + "\n" + "a little"
	if r := h.feed(begun, "pipe", "--agent", "node1", "node2", "--topic", files.Topic); r.code != 7 {
		t.Errorf("got %+v, want exit code 7", r)
	}
	if parts, _ := filepath.Glob(filepath.Join(incoming, ".*")); len(parts) != 0 {
		t.Errorf("got leftover files %v, want none", parts)
	}
}

// A sender can write only non-hidden files in the --files directory, and can read none. The test uses the raw
// protocol to send names that parley cp would reject.
func TestFilesOutOfReach(t *testing.T) {
	h := newHost(t)
	incoming, outside := filepath.Join(h.dir, "incoming"), filepath.Join(h.dir, "outside")
	if err := os.Mkdir(incoming, 0o700); err != nil {
		t.Fatal(err)
	}
	kept := []string{outside, filepath.Join(incoming, "there"), filepath.Join(incoming, ".hidden")}
	for _, path := range kept {
		if err := os.WriteFile(path, []byte("secret"), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	if err := os.Symlink(outside, filepath.Join(incoming, "link")); err != nil {
		t.Fatal(err)
	}
	one := h.agent("node1")
	h.agent("node2", "--join", one.addr, "--files", incoming)
	for _, name := range []string{".hidden", "../outside", outside, "x/../../outside", "link", "there"} {
		file, err := json.Marshal(files.Header{Name: name, Size: 6})
		if err != nil {
			t.Fatal(err)
		}
		// Send the checksum of the existing file, which would match if the receiver mistook that file for the upload.
		sum := sha256.Sum256([]byte("secret"))
		r := h.feed(string(file)+"\n"+string(sum[:]), "pipe", "--agent", "node1", "node2", "--topic", files.Topic)
		if r.code != 7 || strings.Contains(r.out+r.err, "secret") || name != "there" && r.out != "" {
			t.Errorf("%s: got %+v, want exit code 7 and no file contents", name, r)
		}
	}
	for _, path := range kept {
		if b, err := os.ReadFile(path); err != nil || string(b) != "secret" {
			t.Errorf("%s has %q, %v; want it unchanged", path, b, err)
		}
	}
}

func TestNewCopyReplacesAHungCopy(t *testing.T) {
	h := newHost(t)
	incoming := filepath.Join(h.dir, "incoming")
	if err := os.Mkdir(incoming, 0o700); err != nil {
		t.Fatal(err)
	}
	one := h.agent("node1")
	h.agent("node2", "--join", one.addr, "--files", incoming)
	path, all := h.noise("noise", 1<<20)
	info, err := os.Stat(path)
	if err != nil {
		t.Fatal(err)
	}
	in, feed, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer in.Close()
	defer feed.Close()
	hangs := h.startFrom(in, "pipe", "--agent", "node1", "node2", "--topic", files.Topic)
	if err := files.WriteLine(feed, files.Header{Name: "noise", Size: info.Size(), Modified: info.ModTime().UTC()}); err != nil {
		t.Fatal(err)
	}
	if _, err := feed.Write(all[:1000]); err != nil {
		t.Fatal(err)
	}
	hangs.awaitStdout("offset")
	h.must("cp", "--agent", "node1", path, "node2:")
	hangs.wantExit(7)
	if got, err := os.ReadFile(filepath.Join(incoming, "noise")); err != nil || !bytes.Equal(got, all) {
		t.Errorf("got %d bytes, want the %d that were sent: %v", len(got), len(all), err)
	}
}

// A copy that fills the disk is removed, along with older abandoned partial files.
func TestCopyToFullDisk(t *testing.T) {
	h := newHost(t)
	incoming := filepath.Join(h.dir, "incoming")
	h.smallDisk(incoming, "4m")
	one := h.agent("node1")
	h.agent("node2", "--join", one.addr, "--files", incoming)
	givenUp := filepath.Join(incoming, ".yesterday.0123456789abcdef.part")
	if err := os.WriteFile(givenUp, make([]byte, 2<<20), 0o600); err != nil {
		t.Fatal(err)
	}
	yesterday := time.Now().Add(-24 * time.Hour)
	if err := os.Chtimes(givenUp, yesterday, yesterday); err != nil {
		t.Fatal(err)
	}
	path, _ := h.noise("today", 3<<20)
	h.fails(7, []string{"no space left"}, "cp", "--agent", "node1", path, "node2:")
	if n := partSize(incoming); n != 0 {
		t.Errorf("a partial file of %d bytes remains", n)
	}
	h.must("cp", "--agent", "node1", path, "node2:")
}

func (p *process) hasExited() bool {
	select {
	case <-p.done:
		return true
	default:
		return false
	}
}

// partSize returns the size of the largest partial file in dir.
func partSize(dir string) (size int64) {
	parts, _ := filepath.Glob(filepath.Join(dir, ".*.part"))
	for _, p := range parts {
		if info, err := os.Stat(p); err == nil {
			size = max(size, info.Size())
		}
	}
	return size
}
