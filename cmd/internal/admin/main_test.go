package admin_test

import (
	"testing"

	"go.uber.org/goleak"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

func TestMain(m *testing.M) {
	testwait.Overlap(8)
	goleak.VerifyTestMain(m)
}
