package main

import (
	"cmp"
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"time"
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
// version. Anything else gets a snapshot version, which package managers sort after the last tag.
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

	// git describe fails if there is no such tag, which is expected.
	lastTag, _ := git("describe", "--tags", "--match=v[0-9]*", "--abbrev=0")
	exactTag, _ := git("describe", "--tags", "--match=v[0-9]*", "--exact-match")
	src.version = strings.TrimPrefix(cmp.Or(version, lastTag, "0.0.0"), "v")
	if !versionPattern.MatchString(src.version) {
		return source{}, fmt.Errorf("%q is no version; give one such as VERSION=0.3.0 or VERSION=0.3.0-rc.1", cmp.Or(version, lastTag))
	}
	if version == "" && (exactTag == "" || src.modified) {
		src.version += fmt.Sprintf("+snapshot.%s.g%.7s", src.time.Format("20060102150405"), commit)
	}
	return src, nil
}
