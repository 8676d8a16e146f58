//go:build integration

// Package released tests backward compatibility with every earlier release.
//
// Each release has an entry in [releases] and a directory in testdata, named after its commit:
//
//	verbs.txt          one line per command or alias, with its flags (including hidden ones) and variables
//	openapi.json       the OpenAPI document that its gateway served
//	socket.txt         its control socket routes, for a test in cmd/internal/agent/server
//	frames.txt         client frames with every field set, for a test in internal/control/frame (since 0.3)
//	metrics.txt        its metric series; see [metricNames] (since 0.3)
//	data.tar.gz        the CA, identities and data directories that it wrote
//	contents.json      a description of data.tar.gz; see [contents]
//	invited.tar.gz     a cluster that it created with invitations; see invited_test.go (since 0.4)
//	replicated.tar.gz  its shared outboxes; see replicated_test.go (since 0.5)
//	client.go          a program that uses its Go client (since 0.5)
//
// These files are a record of the release, so newer code must not regenerate them. The keys in them are only for tests.
//
// testdata/api.txt is different: it lists the current exported API, and -update rewrites it.
//
// Tests that build the releases need the git history and the module proxy. They run only with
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

// release is a released version of Parley, identified by its commit.
type release struct {
	commit  string
	version version
	command string // the main package of the program
}

// version orders the releases. The comment on each constant lists the features that the release added.
type version int

const (
	v01 version = iota + 1
	v02         // topics, groups and headers
	v03         // leaves, connections, URLs of any scheme, published revocations and the clients
	v04         // invitations, job results and delays, map options, and relays for all connections
	v05         // shared and replicated outboxes, queries, withdrawals, fleets and the Go client
	unreleased
)

var releases = []release{
	{commit: "f0592bb", version: v01, command: "./cmd/node"},
	{commit: "c7b2abf", version: v02, command: "./cmd/parley"},
	{commit: "c6aab5e", version: v03, command: "./cmd/parley"},
	{commit: "9bf022d", version: v04, command: "./cmd/parley"},
	{commit: "e8a2463", version: v05, command: "./cmd/parley"},
}

const root = "../.."

// eachRelease runs test for all releases in parallel.
func eachRelease(t *testing.T, test func(*testing.T, release)) {
	eachReleaseSince(t, v01, test)
}

// eachReleaseSince is like eachRelease for v and later releases.
func eachReleaseSince(t *testing.T, v version, test func(*testing.T, release)) {
	eachOf(t, slices.DeleteFunc(slices.Clone(releases), func(r release) bool { return r.version < v }), test)
}

// eachReleaseBefore is like eachRelease for the releases before v.
func eachReleaseBefore(t *testing.T, v version, test func(*testing.T, release)) {
	eachOf(t, slices.DeleteFunc(slices.Clone(releases), func(r release) bool { return r.version >= v }), test)
}

// eachReleaseBetween is like eachRelease for the releases in the half-open range [since, before).
func eachReleaseBetween(t *testing.T, since, before version, test func(*testing.T, release)) {
	eachOf(t, slices.DeleteFunc(slices.Clone(releases), func(r release) bool { return r.version < since || r.version >= before }), test)
}

// slowTestsBefore returns the exclusive upper bound on the releases for slow scenarios that mainly test the fallbacks
// for 0.4 and earlier. To keep the CI gate short, later releases run these scenarios only in the long form.
func slowTestsBefore() version { return testwait.Size(v05, unreleased) }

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
	testwait.External(t, "builds the releases")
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
	return harness.BuildIn(t, r.source(t), r.command, "-buildvcs=false")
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
