package cli

import (
	"errors"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/cmd/internal/api"
	"github.com/parley-mesh/parley/internal/testutil/fuzzing"
)

// FuzzArrange checks that any command line is either parsed or a usage error.
func FuzzArrange(f *testing.F) {
	fuzzing.Add(f, "send -ja node1 node2 -T5 --join=a,b --wait=yes -- -x")
	fuzzing.Add(f, "--json sp --- -= -Dx")
	fuzzing.Add(f, "-k tags -- set")
	fuzzing.Add(f, "agent --retry-join file:x --join a,parley1+AAAA,file:1")
	p := newProgram()
	f.Fuzz(func(t *testing.T, line string) {
		if strings.Contains(line, "config") || strings.Contains(line, "context") {
			t.Skip("would read a file")
		}
		_, _, err := p.Parse(testConsole(nil), strings.Split("parley "+line, " "))
		if fault, ok := errors.AsType[*api.Fault](err); err != nil && (!ok || fault.Code != api.CodeUsage) {
			t.Errorf("%T %v", err, err)
		}
	})
}
