package rekey_test

import (
	"os"
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

func TestMain(m *testing.M) { os.Exit(testwait.Main(m)) }
