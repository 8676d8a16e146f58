package cli

import (
	"cmp"
	"context"
	"regexp"
	"runtime"
	"runtime/debug"
	"strings"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/cli/command"
	"github.com/parley-mesh/parley/internal/stamp"
)

func versionCommand() *command.Command {
	return &command.Command{
		Name: "version", Category: "Program",
		Summary:  "print the version of this program",
		Examples: "$ parley version\n$ parley version --json",
		Options:  command.New[versionOptions],

		IgnoresBadConfig: true, // a bug report needs the version most when the configuration is broken
	}
}

type versionOptions struct{ json bool }

func (o *versionOptions) Flags(f *command.Flags) {
	f.Config()
	f.JSON(&o.json)
}

func (o *versionOptions) Run(_ context.Context, c *command.Invocation) error {
	if o.json {
		return c.PrintJSON(version())
	}
	return c.Print("parley " + version().String() + "\n")
}

type build struct {
	Version  string `json:"version"`
	Source   string `json:"source"` // release, commit, checkout or unknown
	Commit   string `json:"commit,omitempty"`
	Time     string `json:"commit_time,omitempty"`
	Modified bool   `json:"modified,omitempty"` // the sources differed from the commit
	Go       string `json:"go"`
	Platform string `json:"platform"`
}

func version() build {
	if stamp.Version != "" {
		return stampedBuild()
	}
	info, _ := debug.ReadBuildInfo()
	return describeBuild(cmp.Or(info, &debug.BuildInfo{}))
}

// stampedBuild describes a program that "make release" has built.
func stampedBuild() build {
	b := build{
		Version: stamp.Version, Source: "release",
		Commit: stamp.Commit, Time: stamp.Time, Modified: stamp.Modified == "true",
		Go: runtime.Version(), Platform: runtime.GOOS + "/" + runtime.GOARCH,
	}
	if strings.Contains(b.Version, "+snapshot") {
		b.Source = "checkout"
	}
	return b
}

// pseudoVersion matches the time and commit in the version that Go gives an untagged commit.
var pseudoVersion = regexp.MustCompile(`[-.](\d{14})-([0-9a-f]{12})(\+.*)?$`)

func describeBuild(info *debug.BuildInfo) build {
	b := build{
		Version: cmp.Or(strings.Trim(info.Main.Version, "()"), "devel"), Source: "unknown",
		Go: runtime.Version(), Platform: runtime.GOOS + "/" + runtime.GOARCH,
	}
	if m := pseudoVersion.FindStringSubmatch(b.Version); m != nil {
		b.Source, b.Commit = "commit", m[2]
		if at, err := time.Parse("20060102150405", m[1]); err == nil {
			b.Time = at.Format(time.RFC3339)
		}
	} else if b.Version != "devel" {
		b.Source = "release"
	}
	for _, s := range info.Settings {
		switch s.Key {
		case "vcs.revision":
			b.Source, b.Commit = "checkout", s.Value
		case "vcs.time":
			b.Time = s.Value
		case "vcs.modified":
			b.Modified = s.Value == "true"
		}
	}
	return b
}

func (b build) String() string {
	origin := "built from source, commit unknown"
	switch b.Source {
	case "release":
		origin = "release"
	case "commit":
		origin = sprintf("untagged commit %.12s of %.10s", b.Commit, b.Time)
	case "checkout":
		origin = sprintf("checkout at commit %.12s of %.10s", b.Commit, b.Time)
	}
	if b.Modified {
		origin += ", modified"
	}
	return sprintf("%s (%s) %s %s", b.Version, origin, b.Go, b.Platform)
}
