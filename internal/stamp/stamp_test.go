package stamp

import (
	"os"
	"runtime/debug"
	"strings"
	"testing"
	"time"
)

func TestUntaggedBuildsHaveTheDevelopmentVersion(t *testing.T) {
	const (
		pseudo   = "v0.0.0-20260102030405-0123456789ab"
		snapshot = "v" + Development + ".20260102030405.g0123456"
		at       = "2026-01-02T03:04:05Z"
	)
	checkout := []debug.BuildSetting{
		{Key: "vcs.revision", Value: "0123456789abcdef"}, {Key: "vcs.time", Value: at}, {Key: "vcs.modified", Value: "true"},
	}
	program := func(version string, settings []debug.BuildSetting) *debug.BuildInfo {
		return &debug.BuildInfo{Main: debug.Module{Path: modulePath, Version: version}, Settings: settings}
	}
	embedded := func(version string, replace *debug.Module) *debug.BuildInfo {
		return &debug.BuildInfo{
			Main:     debug.Module{Path: "example.com/shop", Version: "v9.0.0"},
			Deps:     []*debug.Module{{Path: modulePath, Version: version, Replace: replace}},
			Settings: checkout,
		}
	}
	downloaded := Build{Version: snapshot, Source: FromCommit, Commit: "0123456789ab", Time: at}
	unknown := Build{Version: "v" + Development, Source: FromUnknown}

	for name, c := range map[string]struct {
		info *debug.BuildInfo
		want Build
	}{
		"tag":    {program("v0.2.0", nil), Build{Version: "v0.2.0", Source: FromRelease}},
		"commit": {program(pseudo, nil), downloaded},
		"checkout": {
			program(pseudo+"+dirty", checkout),
			Build{Version: snapshot + "+dirty", Source: FromCheckout, Commit: "0123456789abcdef", Time: at, Modified: true},
		},
		"no version control":      {program("(devel)", nil), unknown},
		"no build information":    {&debug.BuildInfo{}, unknown},
		"another module":          {&debug.BuildInfo{Main: debug.Module{Path: "example.com/shop", Version: "v9.0.0"}}, unknown},
		"embedded":                {embedded(pseudo, nil), downloaded},
		"embedded from directory": {embedded(pseudo, &debug.Module{Path: "../parley", Version: "(devel)"}), unknown},
	} {
		if got := describe(c.info); got != c.want {
			t.Errorf("%s: got %+v, want %+v", name, got, c.want)
		}
	}

	berlin := time.Date(2026, 1, 2, 4, 4, 5, 0, time.FixedZone("CET", 3600))
	if got := "v" + Snapshot("0123456789abcdef", berlin); got != snapshot {
		t.Errorf("a package of the same commit has the version %s, want %s", got, snapshot)
	}
}

func TestClientsDeclareTheDevelopmentVersion(t *testing.T) {
	for file, want := range map[string]string{
		"../../clients/js/package.json":               `"version": "` + Development + `"`,
		"../../clients/python/src/parley/__init__.py": `__version__ = "` + Development + `"`,
	} {
		text, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		if !strings.Contains(string(text), want) {
			t.Errorf("%s does not contain %s", file, want)
		}
	}
}
