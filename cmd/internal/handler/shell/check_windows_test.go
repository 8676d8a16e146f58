package shell

import (
	"errors"
	"os"
	"testing"
)

func TestOnlyMissingProgramsNeverStarted(t *testing.T) {
	t.Chdir(t.TempDir())
	t.Setenv("NoDefaultCurrentDirectoryInExePath", "1") // package exec obeys it, and Wine's cmd.exe does not
	if err := os.WriteFile("fails.bat", []byte("@missing\r\n@exit 1\r\n"), 0o700); err != nil {
		t.Fatal(err)
	}
	for command, unstarted := range map[string]bool{
		`missing --fast`:                true,
		`.\missing.bat`:                 true,
		`"C:\No such folder\a.exe" "b"`: true,
		`setup-missing`:                 true,
		`fails`:                         false,
		`".\fails.bat" x`:               false,
		`EXIT 1`:                        false,
		`cd.\missing`:                   false,
		`cmd /C exit 1`:                 false,
		`echo ran & missing`:            false,
		`missing %PARLEY_TOPIC%`:        false,
	} {
		err := Command{Line: command, Env: []string{"PARLEY_TOPIC=orders"}}.Run(t.Context())
		if err == nil || errors.As(err, new(*StartError)) != unstarted {
			t.Errorf("%s: got %T: %v, want StartError=%v", command, err, err, unstarted)
		}
	}
}
