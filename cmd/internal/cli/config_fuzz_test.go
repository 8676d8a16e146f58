package cli

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/cmd/internal/api"
	"github.com/parley-mesh/parley/internal/fuzzing"
)

// FuzzConfig checks that a configuration file is either read or a usage error, in memory that is linear in its size.
func FuzzConfig(f *testing.F) {
	fuzzing.Add(f, []byte("name = \"node1\"\njoin = [\"a:1\", \"b\"]\ntimeout = \"4s\"\n[send]\nwait = true\n"))
	fuzzing.Add(f, []byte("timeout = 1979-05-27T07:32:00Z\n[[agent]]\nname = 'x'"))
	fuzzing.Add(f, []byte("join = [[1.5, inf], {a = 0xff}]\n\"\\U00110000\" = 1"))
	fuzzing.Add(f, []byte("x = '''a'''' # '\n"+strings.Repeat("a.", 2000)+"a = 1"))
	fuzzing.Add(f, []byte("x = "+strings.Repeat("{a = [", 500)))
	app := testProgram().app
	dir := f.TempDir()
	f.Fuzz(func(t *testing.T, b []byte) {
		path := filepath.Join(dir, "parley.toml")
		if err := os.WriteFile(path, b, 0o600); err != nil {
			t.Fatal(err)
		}
		var err error
		// The names of all flags are some 170 KiB. Package toml copies the name of the table for each
		// key: up to 800 bytes for each one of the file, which may be decoded twice.
		fuzzing.AllocsWithin(t, 2048*len(b)+512<<10, func() { _, err = readConfig(path, app) })
		if fault, ok := errors.AsType[*api.Fault](err); err != nil && (!ok || fault.Code != api.CodeUsage) {
			t.Errorf("%T %v", err, err)
		}
	})
}

// FuzzArrange checks that any command line is either sorted or a usage error.
func FuzzArrange(f *testing.F) {
	fuzzing.Add(f, "send -ja node1 node2 -T5 --join=a,b --wait=yes -- -x")
	fuzzing.Add(f, "--json sp --- -= -Dx")
	fuzzing.Add(f, "-k tags -- set")
	app := testProgram().app
	f.Fuzz(func(t *testing.T, line string) {
		args, err := arrange(app, strings.Split("parley "+line, " "))
		if fault, ok := errors.AsType[*api.Fault](err); err != nil && (!ok || fault.Code != api.CodeUsage) {
			t.Errorf("%T %v", err, err)
		}
		if err == nil && find(app.Commands, args[1]) == nil {
			t.Errorf("no verb in %q", args)
		}
	})
}
