// Release builds the files of a release: an archive for each platform, a deb and an rpm for each
// Linux platform, and SHA256SUMS. "make release" runs it in the root of a clone. It needs Go and git.
//
// The same commit, version and Go toolchain give the same bytes, since every file carries the commit's time.
package main

import (
	"bytes"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
)

var allPlatforms = []string{"linux/amd64", "linux/arm64", "linux/arm", "darwin/amd64", "darwin/arm64", "windows/amd64", "windows/arm64"}

func main() {
	version := flag.String("version", "", "the version, such as 1.2.3 (default: the commit's tag, or a development version)")
	platforms := flag.String("platforms", "", "some of "+strings.Join(allPlatforms, ",")+" (default: all)")
	out := flag.String("out", "dist", "the directory for the files; those of a previous release in it are removed")
	flag.Parse()
	if err := release(*version, *platforms, *out); err != nil {
		fmt.Fprintln(os.Stderr, "release:", err)
		os.Exit(1)
	}
}

func release(version, platformList, out string) error {
	platforms, err := parsePlatforms(platformList)
	if err != nil {
		return err
	}
	src, err := describeSource(".", version)
	if err != nil {
		return err
	}
	work, err := os.MkdirTemp("", "parley-release")
	if err != nil {
		return err
	}
	defer os.RemoveAll(work)
	manual, err := generateManual(src, work)
	if err != nil {
		return err
	}

	if err := prepareOutput(out); err != nil {
		return err
	}
	for _, p := range platforms {
		if err := releasePlatform(src, p, manual, work, out); err != nil {
			return fmt.Errorf("%s/%s: %w", p.os, p.arch, err)
		}
	}
	return writeChecksums(out)
}

func releasePlatform(src source, p platform, manual []file, work, out string) error {
	files, err := contents(src, p, work)
	if err != nil {
		return err
	}
	files = append(files, manual...)
	name := fmt.Sprintf("parley_%s_%s_%s", src.version, p.os, p.arch)
	target := filepath.Join(out, name)
	if p.os == "windows" {
		return writeZip(target+".zip", name, files, src.time)
	}
	if err := writeTar(target+".tar.gz", name, files, src.time); err != nil {
		return err
	}
	if p.os != "linux" {
		return nil
	}
	return writePackages(target, filepath.Join(work, name), src, p, files)
}

type platform struct{ os, arch string }

func parsePlatforms(list string) ([]platform, error) {
	names := strings.Fields(strings.ReplaceAll(list, ",", " "))
	if len(names) == 0 {
		names = allPlatforms
	}
	var platforms []platform
	for _, name := range names {
		if !slices.Contains(allPlatforms, name) {
			return nil, fmt.Errorf("there is no platform %q; choose from %s", name, strings.Join(allPlatforms, ", "))
		}
		system, arch, _ := strings.Cut(name, "/")
		platforms = append(platforms, platform{system, arch})
	}
	return platforms, nil
}

func output(env []string, name string, args ...string) ([]byte, error) {
	var stderr bytes.Buffer
	cmd := exec.Command(name, args...)
	cmd.Env = append(os.Environ(), env...)
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		return nil, fmt.Errorf("%s %s: %w\n%s", name, strings.Join(args, " "), err, bytes.TrimSpace(stderr.Bytes()))
	}
	return out, nil
}
