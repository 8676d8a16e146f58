package server

import (
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

const testFileLimit = 512

// limitFiles lowers the limit of the whole process, so the test must not be parallel.
func limitFiles(t *testing.T) {
	var before syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &before); err != nil {
		t.Fatal(err)
	}
	if err := syscall.Setrlimit(syscall.RLIMIT_NOFILE, &syscall.Rlimit{Cur: testFileLimit, Max: before.Max}); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = syscall.Setrlimit(syscall.RLIMIT_NOFILE, &before) })
}

// occupyDescriptors opens files until every descriptor below end is in use, and returns the function that closes them.
func occupyDescriptors(t *testing.T, end int) (release func()) {
	var files []*os.File
	release = func() {
		for _, f := range files {
			_ = f.Close()
		}
	}
	t.Cleanup(release)
	for len(files) == 0 || int(files[len(files)-1].Fd()) < end-1 {
		f, err := os.Open(os.DevNull)
		if err != nil {
			t.Fatal(err)
		}
		files = append(files, f)
	}
	return release
}

// fileLog returns a log, and a function that reads it without a new descriptor.
func fileLog(t *testing.T) (*slog.Logger, func() string) {
	f, err := os.Create(filepath.Join(t.TempDir(), "log"))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = f.Close() })
	return slog.New(slog.NewTextHandler(f, nil)), func() string {
		text, _ := io.ReadAll(io.NewSectionReader(f, 0, 1<<20))
		return string(text)
	}
}

func TestLocalClientsLeaveDescriptorsForTheNode(t *testing.T) {
	log, logged := fileLog(t)
	r := newLocalRig(t, log, func(*limits) {})
	limitFiles(t)
	release := occupyDescriptors(t, testFileLimit/4*3+8)
	for range testFileLimit / 16 {
		r.write(requestHead("frozen", 1) + "x")
	}

	for range 3 * maxSurplus {
		wantNotDelivered(t, r.request("n", largestBody, testwait.Limit), api.CodeBusy, "limit of 512 open files")
	}
	if _, err := r.client.Members(t.Context()); err != nil {
		t.Errorf("a short call: %v", err)
	}
	if text := logged(); strings.Count(text, "nearly out of file descriptors; raise the limit") != 1 || !strings.Contains(text, "limit=512") {
		t.Errorf("the log has %q, want one warning with the limit", text)
	}

	for range maxSurplus {
		r.write("") // a silent client must not keep its slot
	}
	release()
	if err := r.request("n", largestBody, testwait.Limit); err != nil {
		t.Errorf("after descriptors were freed: %v", err)
	}
}

func TestLocalClientsKeepAShareOfTheDescriptors(t *testing.T) {
	r := newLocalRig(t, slog.New(slog.DiscardHandler), func(*limits) {})
	limitFiles(t)
	occupyDescriptors(t, testFileLimit-testFileLimit/16) // the most that the node uses for peer connections
	if err := r.request("n", nil, testwait.Limit); err != nil {
		t.Error(err)
	}
}

func TestFailedLocalAcceptIsLogged(t *testing.T) {
	log, logged := fileLog(t)
	r := newLocalRig(t, log, func(*limits) {})
	limitFiles(t)
	occupyDescriptors(t, testFileLimit-1)
	r.write("") // takes the last descriptor
	testwait.For(t, "the error in the log", func() bool { return strings.Contains(logged(), "cannot accept local clients") })
}
