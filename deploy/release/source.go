package main

import (
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"time"

	"github.com/parley-mesh/parley/internal/stamp"
)

type source struct {
	version  string // without the v of a tag
	commit   string
	time     time.Time
	modified bool // a tracked file differs from the commit
}

// versionPattern matches the versions that are valid for Go, deb and rpm alike.
var versionPattern = regexp.MustCompile(`^\d+\.\d+\.\d+(-[0-9A-Za-z]+(\.[0-9A-Za-z]+)*)?$`)

// describeSource describes the git clone in dir. If version is empty, a clean checkout of a tag gets the tag's
// version. Anything else gets the commit's snapshot version.
func describeSource(dir, version string) (source, error) {
	git := func(args ...string) (string, error) {
		out, err := output(nil, "git", append([]string{"-C", dir}, args...)...)
		return strings.TrimSpace(string(out)), err
	}
	head, err := git("log", "-1", "--no-show-signature", "--format=%H %ct")
	if err != nil {
		return source{}, fmt.Errorf("a release is built in a git clone: %w", err)
	}
	commit, seconds, _ := strings.Cut(head, " ")
	unix, err := strconv.ParseInt(seconds, 10, 64)
	if err != nil {
		return source{}, fmt.Errorf("the time of commit %s: %w", commit, err)
	}
	changes, err := git("status", "--porcelain", "--untracked-files=no")
	if err != nil {
		return source{}, err
	}
	src := source{commit: commit, time: time.Unix(unix, 0).UTC(), modified: changes != ""}

	if version == "" && !src.modified {
		version, _ = git("describe", "--tags", "--match=v[0-9]*", "--exact-match") // fails if the commit has no tag
	}
	if version == "" {
		version = stamp.Snapshot(commit, src.time)
	}
	src.version = strings.TrimPrefix(version, "v")
	if !versionPattern.MatchString(src.version) {
		return source{}, fmt.Errorf("%q is not a valid version; use one such as VERSION=1.2.3 or VERSION=1.2.3-rc.1", version)
	}
	return src, nil
}
