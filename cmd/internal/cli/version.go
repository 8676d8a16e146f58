package cli

import (
	"context"
	"runtime"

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
	stamp.Build
	Go       string `json:"go"`
	Platform string `json:"platform"`
}

func version() build {
	return build{Build: stamp.Current(), Go: runtime.Version(), Platform: runtime.GOOS + "/" + runtime.GOARCH}
}

func (b build) String() string {
	origin := "built from source, commit unknown"
	switch b.Source {
	case stamp.FromRelease:
		origin = "release"
	case stamp.FromCommit:
		origin = sprintf("untagged commit %.12s of %.10s", b.Commit, b.Time)
	case stamp.FromCheckout:
		origin = sprintf("checkout at commit %.12s of %.10s", b.Commit, b.Time)
	}
	if b.Modified {
		origin += ", modified"
	}
	return sprintf("%s (%s) %s %s", b.Version, origin, b.Go, b.Platform)
}
