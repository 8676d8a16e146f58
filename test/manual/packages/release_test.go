//go:build integration

// Package packages_test tests the artifacts of "make release". It inspects the files, and runs the install and
// deployment guides in containers that have systemd but not Go. The tests take minutes, so they need
// PARLEY_TEST_EXTERNAL=1.
package packages_test

import (
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

const root = "../../.."

// need skips the test unless external tests are enabled, the host is linux/amd64 and the tools are installed.
func need(t *testing.T, tools ...string) {
	t.Helper()
	testwait.External(t, "builds a release and takes minutes")
	if runtime.GOOS != "linux" || runtime.GOARCH != "amd64" {
		t.Skip("the page shows the files for linux/amd64")
	}
	for _, tool := range append(tools, "make", "git") {
		if _, err := exec.LookPath(tool); err != nil {
			t.Skip(err)
		}
	}
}

// run runs a command in dir on the test host, and returns its combined output.
func run(t *testing.T, dir, name string, args ...string) string {
	t.Helper()
	cmd := exec.Command(name, args...)
	cmd.Dir = dir
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%s %s: %v\n%s", name, strings.Join(args, " "), err, out)
	}
	return string(out)
}

// release runs "make release" and returns the directory that holds the artifacts. An empty version is that of the commit.
func release(t *testing.T, version, platforms string) string {
	t.Helper()
	dist := t.TempDir()
	run(t, root, "make", "release", "VERSION="+version, "PLATFORMS="+platforms, "DIST="+dist)
	return dist
}

func contains(t *testing.T, text string, wants ...string) {
	t.Helper()
	for _, want := range wants {
		if !strings.Contains(text, want) {
			t.Errorf("%q is missing from:\n%s", want, text)
		}
	}
}

func TestBuildsAreReproducible(t *testing.T) {
	need(t, "sha256sum")
	first, second := release(t, "", "linux/amd64"), release(t, "", "linux/amd64")
	out := run(t, second, "sha256sum", "--strict", "-c", filepath.Join(first, "SHA256SUMS"))
	contains(t, out, ".deb: OK", ".rpm: OK", ".tar.gz: OK")
}

func TestArchivesOfOtherSystems(t *testing.T) {
	need(t, "sha256sum", "tar", "unzip")
	dist := release(t, "1.2.3", "darwin/arm64,windows/amd64")
	run(t, dist, "sha256sum", "--strict", "-c", "SHA256SUMS")
	run(t, dist, "tar", "-xzf", "parley_1.2.3_darwin_arm64.tar.gz")
	run(t, dist, "unzip", "-q", "parley_1.2.3_windows_amd64.zip")
	for platform, program := range map[string]string{"darwin_arm64": "parley", "windows_amd64": "parley.exe"} {
		dir := filepath.Join(dist, "parley_1.2.3_"+platform)
		system, arch, _ := strings.Cut(platform, "_")
		contains(t, run(t, root, "go", "version", "-m", filepath.Join(dir, program)), "GOOS="+system, "GOARCH="+arch)
		run(t, dir, "ls", "LICENSE", "THIRD-PARTY-LICENSES", "README.md", "docs/start/install.md", "man/parley-ca-issue.1", "completions/parley.ps1")
	}
}

func TestRPMContents(t *testing.T) {
	need(t, "rpm")
	dist := release(t, "1.2.3-rc.1", "linux/amd64")
	query := func(args ...string) string {
		return run(t, dist, "rpm", append([]string{"-qp", "parley_1.2.3-rc.1_linux_amd64.rpm"}, args...)...)
	}
	contains(t, query(), "parley-1.2.3~rc.1-1.x86_64") // the tilde makes the release candidate sort before 1.2.3
	contains(t, query("--queryformat", "[%{FILEMODES:perms} %{FILEUSERNAME} %{FILENAMES} %{FILEFLAGS:fflags}\n]"),
		"-rwxr-xr-x root /usr/bin/parley ",
		"-rw-r--r-- root /etc/parley/agent.toml cn\n", // flags: config, noreplace
		"drwxr-xr-x root /etc/parley ",
		"-rw-r--r-- root /usr/lib/systemd/system/parley.service ",
		"/usr/share/man/man1/parley.1.gz", "/usr/share/man/man1/parley-outbox-ls.1.gz",
		"/usr/share/bash-completion/completions/parley", "/usr/share/zsh/site-functions/_parley",
		"/usr/share/fish/vendor_completions.d/parley.fish", "/usr/share/doc/parley/LICENSE")
	contains(t, query("--scripts"), "postinstall scriptlet", "preuninstall scriptlet", "postuninstall scriptlet")
}

func TestLintian(t *testing.T) {
	need(t, "lintian")
	dist := release(t, "1.2.3-rc.1", "linux/amd64")
	t.Log(run(t, dist, "lintian", "--fail-on", "error", "parley_1.2.3-rc.1_linux_amd64.deb"))
}

func TestPackagesFor32BitARM(t *testing.T) {
	need(t, "dpkg-deb", "rpm", "tar")
	const name = "parley_1.2.3_linux_arm"
	dist := release(t, "1.2.3", "linux/arm")
	contains(t, run(t, dist, "dpkg-deb", "--field", name+".deb", "Architecture"), "armhf")
	contains(t, run(t, dist, "rpm", "-qp", name+".rpm"), ".armv6hl")
	run(t, dist, "tar", "-xzf", name+".tar.gz")
	contains(t, run(t, root, "go", "version", "-m", filepath.Join(dist, name, "parley")), "GOARCH=arm\n", "GOARM=6")
}
