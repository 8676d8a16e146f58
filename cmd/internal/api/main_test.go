package api

import (
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"go.uber.org/goleak"
)

func TestMain(m *testing.M) {
	testwait.Overlap(8)
	goleak.VerifyTestMain(m)
}
