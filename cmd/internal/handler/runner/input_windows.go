package runner

import "context"

func (in *input) awaitEmpty(ctx context.Context) bool {
	empty := make(chan struct{})
	in.tasks.Go(func() { // exits when the read end is closed, at the latest
		defer close(empty)
		_ = in.writeEnd.Sync() // FlushFileBuffers waits until a pipe's bytes are read
	})
	select {
	case <-empty:
		return true
	case <-ctx.Done():
		return false
	}
}
