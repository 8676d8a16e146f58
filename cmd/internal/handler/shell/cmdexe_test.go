package shell

import (
	"strings"
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/fuzzing"
)

func TestCheckExpansionsRejectsCmdSyntax(t *testing.T) {
	const runs, quote, read = "", "double quotes", "its environment"
	for _, c := range []struct{ line, value, advice string }{
		{`job %V%`, `orders.eu-1/größe`, runs},
		{`job "%V%"`, `a b, (c); d=e`, runs},
		{`job ^^"%V%"`, `a b`, runs},
		{`job V %VV% 100%`, `a&b`, runs},
		{`job "%V%"`, `a\b\\`, runs},
		{`job %V% "%V%file"`, `a\`, runs},
		{`job "%V%" "b c"`, `a\`, read},
		{`job "%V:/=-%" "b c"`, `a\\\`, read},
		{`job %V%`, `a&b`, read},
		{`job "%v%"`, `a"b`, read},
		{`job "%V%"`, "a\nb", read},
		{`job 5% %V:~0,3%`, `a|b`, read},
		{`call job %^V%`, `a>b`, read},
		{`call job %%V%%`, `%W%`, read},
		{`cmd /V:ON /C job.bat !V!`, `a&b`, read},
		{`if %V%==a job`, `b==b`, quote},
		{`job "%V%" %V%`, `a b`, quote},
		{`job ^"%V%^"`, `a b`, quote},
		{`job "^" %V%`, `a)`, quote},
	} {
		err := checkExpansions(c.line, []string{"W=&", "V=" + c.value})
		if (err == nil) != (c.advice == runs) || err != nil && !strings.Contains(err.Error(), c.advice) {
			t.Errorf("%s with %q: got %v, want the advice %q", c.line, c.value, err, c.advice)
		}
	}
}

func FuzzExpansions(f *testing.F) {
	fuzzing.Add(f, `call "a^" 5% !`, ` | more`)
	f.Fuzz(func(t *testing.T, before, after string) {
		if checkExpansions(before+"%V%"+after, []string{"V=a&b"}) == nil {
			t.Error("the expansion was not detected")
		}
	})
}
