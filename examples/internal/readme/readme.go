// Package readme extracts the commands from an example's README, so that tests can run them.
package readme

import (
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/freeport"
)

var (
	goRun     = regexp.MustCompile(`(?m)^go run \S+ ([^#\n]*)`)
	fixedAddr = regexp.MustCompile(`127\.0\.0\.1:[1-9]\d*`)
)

// Arguments returns the program's arguments for each "go run" line of file, which must have count of them.
// Each fixed loopback address is replaced by a free one.
func Arguments(t testing.TB, file string, count int) (commands [][]string) {
	t.Helper()
	text, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	free := make(map[string]string)
	moved := fixedAddr.ReplaceAllStringFunc(string(text), func(addr string) string {
		if free[addr] == "" {
			free[addr] = freeport.Addr(t)
		}
		return free[addr]
	})
	for _, line := range goRun.FindAllStringSubmatch(moved, -1) {
		commands = append(commands, strings.Fields(line[1]))
	}
	if len(commands) != count {
		t.Fatalf("%s shows %d commands, and the test runs %d", file, len(commands), count)
	}
	return commands
}
