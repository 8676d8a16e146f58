//go:build integration

package examples

import (
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/freeport"
)

func TestFlagsOutliveTheirWriter(t *testing.T) {
	e := newExample(t, "flags")
	first, second := freeport.Addr(t), freeport.Addr(t)
	writer := e.Run("a", first)
	writer.Type("dark on\nbeta on\nbeta\nlast one\n")
	writer.Await(`"last" is "one"`)
	reader := e.Run("b", second, first)
	reader.Await(`"last" is "one"`)

	writer.Kill()
	writer.Wait()
	writer = e.Run("a", "127.0.0.1:0", second)
	writer.Await(`"last" is "one"`)
	writer.Type("dark off\n")
	reader.Await(`"dark" is "off"`)
	writer.Interrupt()
	if got, want := writer.End(0), `"dark" is "on"`+"\n"+`"last" is "one"`+"\n"+`"dark" is "off"`+"\n"; got != want {
		t.Errorf("after its restart the writer has printed\n%swant\n%s", got, want)
	}
}
