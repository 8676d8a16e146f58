//go:build integration

// Package released tests that users of the released version can upgrade, and that the stored data of every version
// still opens.
//
// Each version has a directory in testdata, named after its commit, with the data that it wrote:
//
//	data.tar.gz        the CA, identities and data directories
//	contents.json      a description of data.tar.gz; see [contents]
//	invited.tar.gz     a cluster that was created with invitations; see invited_test.go (since 0.4)
//	replicated.tar.gz  shared outboxes; see replicated_test.go (since 0.5)
//
// The directory of the released version, [latest], also records its interfaces:
//
//	verbs.txt     one line per command or alias, with its flags (including hidden ones) and variables
//	openapi.json  the OpenAPI document that its gateway served
//	socket.txt    its control socket routes
//	frames.txt    client frames with every field set, for a test in internal/control/frame
//	metrics.txt   its metric series; see [metricNames]
//	client.go     a program that uses its Go client
//
// These files are a record, so newer code must not regenerate them. The keys in them are only for tests. Whatever the
// current source drops on purpose is listed in breaks.txt, in the same directory.
//
// testdata/api.txt is different: it lists the current exported API, and -update rewrites it.
//
// Tests that need the source of a version use the git history and the module proxy. They run only with
// PARLEY_TEST_EXTERNAL=1.
package released

import (
	"archive/tar"
	"bytes"
	"errors"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/test/tools/harness"
)

// release is a version of Parley, identified by its commit.
type release struct{ commit string }

// latest is the released version. Its nodes, commands and clients must work with the current ones.
var latest = release{commit: "7218594"}

// These are the versions whose stored data is in testdata, oldest first. Each list after the first has the versions
// that could write the data in question.
var (
	withData         = append([]release{{commit: "f0592bb"}, {commit: "c7b2abf"}}, withRevocations...)
	withRevocations  = append([]release{{commit: "c6aab5e"}}, withInvitations...)
	withInvitations  = append([]release{{commit: "9bf022d"}}, withSharedOutbox...)
	withSharedOutbox = []release{{commit: "e8a2463"}, {commit: "7218594"}}
)

const root = "../.."

// eachOf runs test for the given versions in parallel.
func eachOf(t *testing.T, some []release, test func(*testing.T, release)) {
	for _, r := range some {
		t.Run(r.commit, func(t *testing.T) {
			t.Parallel()
			test(t, r)
		})
	}
}

// file returns the contents of a file in the release's testdata directory.
func (r release) file(t *testing.T, name string) []byte {
	t.Helper()
	return readFile(t, "testdata", r.commit, name)
}

func TestMain(m *testing.M) { os.Exit(harness.Main(m)) }

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func readFile(t *testing.T, path ...string) []byte {
	t.Helper()
	b, err := os.ReadFile(filepath.Join(path...))
	check(t, err)
	return b
}

// lines returns the non-empty lines of text.
func lines(text []byte) []string {
	return strings.FieldsFunc(string(text), func(r rune) bool { return r == '\n' || r == '\r' })
}

// missing returns the elements of want that are not in have.
func missing(want, have []string) []string {
	return slices.DeleteFunc(slices.Clone(want), func(name string) bool { return slices.Contains(have, name) })
}

// tool runs a build tool in dir and returns its standard output.
func tool(t *testing.T, dir, name string, args ...string) []byte {
	t.Helper()
	var stderr bytes.Buffer
	cmd := exec.CommandContext(t.Context(), name, args...)
	cmd.Dir, cmd.Stderr = dir, &stderr
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("%v: %v\n%s%s", cmd, err, out, &stderr)
	}
	return out
}

// needHistory skips the test unless external tests are enabled. Building a release needs the git history.
func needHistory(t *testing.T) {
	testwait.External(t, "needs the source of a release")
}

// source returns a directory with the release's source. The directory is kept in the user's cache directory, because
// Go's build cache is reused only for sources at the same path.
func (r release) source(t *testing.T) string {
	cache, err := os.UserCacheDir()
	check(t, err)
	dir := filepath.Join(cache, "parley-releases", r.commit)
	if _, err := os.Stat(dir); err == nil {
		return dir
	}
	check(t, os.MkdirAll(filepath.Dir(dir), 0o700))
	partial, err := os.MkdirTemp(filepath.Dir(dir), "partial")
	check(t, err)
	defer os.RemoveAll(partial)
	untar(t, partial, bytes.NewReader(tool(t, root, "git", "archive", r.commit)))
	if err := os.Rename(partial, dir); !errors.Is(err, fs.ErrExist) { // another test may have created dir first
		check(t, err)
	}
	return dir
}

// build builds the release's program and returns its path.
func (r release) build(t *testing.T) string {
	return harness.BuildIn(t, r.source(t), "./cmd/parley", "-buildvcs=false")
}

// untar extracts the regular files of an archive, with their modes.
func untar(t *testing.T, dir string, r io.Reader) {
	for archive := tar.NewReader(r); ; {
		h, err := archive.Next()
		if err == io.EOF {
			return
		}
		check(t, err)
		if h.Typeflag != tar.TypeReg || !filepath.IsLocal(h.Name) {
			continue
		}
		b, err := io.ReadAll(archive)
		check(t, err)
		path := filepath.Join(dir, h.Name)
		check(t, os.MkdirAll(filepath.Dir(path), 0o700))
		check(t, os.WriteFile(path, b, h.FileInfo().Mode()))
	}
}
