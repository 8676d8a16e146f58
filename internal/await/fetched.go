package await

import (
	"context"
	"errors"
)

// ErrNotFetched is cluster.ErrNotFetched, for the packages that do not import cluster.
var ErrNotFetched = errors.New("its services have not been fetched yet")

// ServiceFetcher fetches the services that do not fit into a node's gossip metadata. *cluster.Node implements it.
type ServiceFetcher interface {
	FetchServices(ctx context.Context, target, service string) error
}

// Fetched calls read, which must look up target (a node or a group) in directory. If read returns [ErrNotFetched],
// Fetched fetches the services and calls read again. It gives up after three retries, since services may keep changing.
func Fetched[T any](ctx context.Context, directory ServiceFetcher, target string, read func() (T, error)) (T, error) {
	result, err := read()
	for round := 0; round < 3 && errors.Is(err, ErrNotFetched); round++ {
		_ = directory.FetchServices(ctx, target, "") // read reports anything that is still missing
		result, err = read()
	}
	return result, err
}
