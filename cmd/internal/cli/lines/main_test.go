package lines

import (
	"os"
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

func TestMain(m *testing.M) {
	testwait.Overlap(8)
	os.Exit(testwait.Main(m))
}
