package part

import (
	"context"
	"testing"
)

func TestNodeIsStoppingOnceItsContextIsCancelled(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	env := Env{Ctx: ctx}
	before := env.Stopping()
	cancel()
	if before || !env.Stopping() {
		t.Errorf("got %v before and %v after the cancellation, want false and true", before, env.Stopping())
	}
}
