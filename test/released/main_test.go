// Package released checks that everything a release offered still works.
//
// A release is one line in [releases] and one folder in testdata, named after its commit:
//
//	verbs.txt      each verb or alias, a colon, its flags (hidden ones too) and the variables of its help
//	openapi.json   the description that its gateway served
//	socket.txt     the routes of its control socket; a test of cmd/internal/server reads them
//	data.tar.gz    the authority, identities and data directories that it wrote
//	contents.json  what data.tar.gz holds; see [contents]
//
// The release wrote these files, so newer code must not regenerate them. Their keys protect nothing.
//
// Tests that build the releases need the git history and the module proxy. They run only with
// PARLEY_TEST_RELEASED=1.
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
	"testing"

	"go.uber.org/goleak"

	"github.com/parley-mesh/parley/test/tools/harness"
)

// release is a commit that users run.
type release struct {
	commit  string
	command string // the main package of the program
	basic   bool   // it has no topics, groups or headers
}

var releases = []release{
	{commit: "f0592bb", command: "./cmd/node", basic: true},
	{commit: "c7b2abf", command: "./cmd/parley"},
}

const root = "../.."

// eachRelease runs test for all releases in parallel.
func eachRelease(t *testing.T, test func(*testing.T, release)) {
	for _, r := range releases {
		t.Run(r.commit, func(t *testing.T) {
			t.Parallel()
			test(t, r)
		})
	}
}

// file returns a file of the release's folder.
func (r release) file(t *testing.T, name string) []byte {
	t.Helper()
	return readFile(t, "testdata", r.commit, name)
}

func TestMain(m *testing.M) { os.Exit(harness.Main(m, func() error { return goleak.Find() })) }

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

// needHistory skips the test unless it may build the releases.
func needHistory(t *testing.T) {
	if os.Getenv("PARLEY_TEST_RELEASED") != "1" {
		t.Skip("builds the releases; set PARLEY_TEST_RELEASED=1")
	}
}

// source returns a directory with the source of the release. The directory stays in the user's
// cache, since Go's build cache serves only sources at the same path.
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
	if err := os.Rename(partial, dir); !errors.Is(err, fs.ErrExist) { // another test may have been faster
		check(t, err)
	}
	return dir
}

// build returns the program of the release.
func (r release) build(t *testing.T) string {
	program := filepath.Join(t.TempDir(), r.commit+".exe")
	tool(t, r.source(t), "go", "build", "-buildvcs=false", "-ldflags=-w", "-o", program, r.command)
	return program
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
