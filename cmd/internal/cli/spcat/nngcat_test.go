package spcat

import (
	"cmp"
	"slices"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/cmd/internal/cli/command"
	"github.com/parley-mesh/parley/internal/testutil/fuzzing"
)

// spFlags returns the flag table that the "sp" command passes to nngcatForms.
func spFlags() (takesValue map[string]bool) {
	c := SPCommand(nil)
	c.Rewrite = func(args []string, known map[string]bool) []string {
		takesValue = known
		return args
	}
	console := &command.Console{LookupEnv: func(string) (string, bool) { return "", false }}
	_, _, _ = (&command.Program{Commands: []*command.Command{c}}).Parse(console, []string{"parley", "sp"})
	return takesValue
}

func TestNngcatForms(t *testing.T) {
	known := spFlags()
	for given, want := range map[string]string{ // "": unchanged
		"rep -Dpong -F- -Da=b":            "rep -D=pong -F=- -D=a=b",
		"-vQ -qDx -AD -Dx":                "-v -Q -q -D=x -A -D -Dx",
		"--data:a=b --dial:ipc://x --da:": "--data=a=b --dial=ipc://x --data=",
		"--recv-t 1 --quot --surv":        "--recv-timeout 1 --quoted --surveyor",
		"--dat --quot --dat=a:b":          "--data --quot --data=a:b",
		"-D -- --quot -- --quot":          "-D -- --quoted -- --quot",
		"--recv --date --parall -vW -h -": "",
		"-data -Dx -D=x --socket s --sub": "",
	} {
		if got := strings.Join(nngcatForms(strings.Fields(given), known), " "); got != cmp.Or(want, given) {
			t.Errorf("%s was rewritten to %s, want %s", given, got, cmp.Or(want, given))
		}
	}
	for _, name := range nngcatNames {
		if _, ok := known[name]; !ok && name != "help" {
			t.Errorf("sp has no --%s", name)
		}
	}
}

func FuzzNngcatForms(f *testing.F) {
	fuzzing.Add(f, "-vDx --dat:y --recv-t -Q --- -- -F-")
	known := spFlags()
	f.Fuzz(func(t *testing.T, line string) {
		once := nngcatForms(strings.Split(line, " "), known)
		if twice := nngcatForms(once, known); !slices.Equal(once, twice) {
			t.Errorf("a second rewrite changed %q to %q", once, twice)
		}
	})
}
