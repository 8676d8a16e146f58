// Package stamp determines the version of Parley. The program, a node's status report and the release tool all use it,
// so they agree on the version of an unmodified commit. A build without version control information, such as that of
// the container image, cannot identify its commit and reports [Development].
package stamp

import (
	"cmp"
	"fmt"
	"regexp"
	"runtime/debug"
	"strings"
	"time"
)

// Development is the version of sources that have no release tag. It is a pre-release of the next version, so that
// package managers sort it between the last release and that one. The Python and JavaScript clients declare it too.
const Development = "0.6.0-dev"

// "make release" sets these variables with the linker's -X flag. In any other build they are empty, and Go's build
// information provides the version.
var (
	// Version is the version with a leading v, such as v0.3.0.
	Version string
	Commit  string
	// Time is the time of the commit, in RFC 3339.
	Time string
	// Modified is "true" if the sources differed from the commit.
	Modified string
)

// A Source is the kind of sources from which Parley was built.
type Source string

const (
	FromRelease  Source = "release"
	FromCommit   Source = "commit"   // an untagged commit that the go command downloaded
	FromCheckout Source = "checkout" // a git clone
	FromUnknown  Source = "unknown"  // a source tree without version control information
)

// Build describes the sources of the running program. "parley version --json" prints it.
type Build struct {
	Version  string `json:"version"`
	Source   Source `json:"source"`
	Commit   string `json:"commit,omitempty"`
	Time     string `json:"commit_time,omitempty"`
	Modified bool   `json:"modified,omitempty"` // the sources differed from the commit
}

// Snapshot returns the version of an untagged commit, such as 0.6.0-dev.20260102030405.g0123456. Later commits sort
// after earlier ones.
func Snapshot(commit string, at time.Time) string {
	return fmt.Sprintf("%s.%s.g%.7s", Development, at.UTC().Format(timeLayout), commit)
}

// Current describes the Parley module of the running program, which may be another program that embeds a node.
func Current() Build {
	if Version == "" {
		info, _ := debug.ReadBuildInfo()
		return describe(cmp.Or(info, &debug.BuildInfo{}))
	}
	b := Build{Version: Version, Source: FromRelease, Commit: Commit, Time: Time, Modified: Modified == "true"}
	if strings.HasPrefix(Version, "v"+Development) {
		b.Source = FromCheckout
	}
	return b
}

const (
	modulePath = "github.com/parley-mesh/parley"
	timeLayout = "20060102150405"
)

// pseudoVersion matches the time and commit in the version that Go gives an untagged commit, and the suffix +dirty that
// it adds for modified sources.
var pseudoVersion = regexp.MustCompile(`[-.](\d{14})-([0-9a-f]{12})(\+.*)?$`)

func describe(info *debug.BuildInfo) Build {
	for _, module := range info.Deps {
		if module.Path == modulePath {
			// The version control settings describe the embedding program, not Parley.
			return fromModuleVersion(cmp.Or(module.Replace, module).Version)
		}
	}
	if info.Main.Path != modulePath {
		return fromModuleVersion("")
	}
	b := fromModuleVersion(info.Main.Version)
	for _, setting := range info.Settings {
		switch setting.Key {
		case "vcs.revision":
			b.Source, b.Commit = FromCheckout, setting.Value
		case "vcs.time":
			b.Time = setting.Value
		case "vcs.modified":
			b.Modified = setting.Value == "true"
		}
	}
	return b
}

func fromModuleVersion(version string) Build {
	unknown := Build{Version: "v" + Development, Source: FromUnknown}
	if version == "" || version == "(devel)" {
		return unknown
	}
	found := pseudoVersion.FindStringSubmatch(version)
	if found == nil {
		return Build{Version: version, Source: FromRelease}
	}
	at, err := time.Parse(timeLayout, found[1])
	if err != nil {
		return unknown
	}
	commit, suffix := found[2], found[3]
	return Build{Version: "v" + Snapshot(commit, at) + suffix, Source: FromCommit, Commit: commit, Time: at.Format(time.RFC3339)}
}
