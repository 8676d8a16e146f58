package main

import (
	"context"
	"net"
	"strings"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/resolver"
	"google.golang.org/grpc/resolver/manual"
	"google.golang.org/grpc/status"

	"github.com/parley-mesh/parley/bench/internal/rawcodec"
	"github.com/parley-mesh/parley/bench/internal/rig"
)

// An admitFunc acquires a slot of a server's semaphore, or returns the error for the caller.
type admitFunc func(ctx context.Context, slots chan<- struct{}) error

func waitForWorker(ctx context.Context, slots chan<- struct{}) error {
	select {
	case slots <- struct{}{}:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

func rejectIfBusy(_ context.Context, slots chan<- struct{}) error {
	select {
	case slots <- struct{}{}:
		return nil
	default:
		return status.Error(codes.ResourceExhausted, "all workers are busy")
	}
}

func grpcHandler(svc service, replica int, admit admitFunc) grpc.MethodHandler {
	handle, slots := svc.newHandler(replica), make(chan struct{}, svc.workers)
	return func(_ any, ctx context.Context, decode func(any) error, _ grpc.UnaryServerInterceptor) (any, error) {
		if err := decode(new([]byte)); err != nil {
			return nil, err
		}
		if svc.workers > 0 {
			if err := admit(ctx, slots); err != nil {
				return nil, err
			}
			defer func() { <-slots }()
		}
		reply, err := handle(ctx)
		return &reply, err
	}
}

func serveGRPC(admit admitFunc) func(at setup) (addrs string) {
	return func(at setup) string {
		var addrs []string
		for i := range at.replicas {
			server := grpc.NewServer(grpc.Creds(credentials.NewTLS(loadTLS(at.dir, replicaName(i)))), grpc.ForceServerCodecV2(rawcodec.Codec{}))
			server.RegisterService(&grpc.ServiceDesc{
				ServiceName: group,
				Methods:     []grpc.MethodDesc{{MethodName: topic, Handler: grpcHandler(at.service, i, admit)}},
			}, nil)
			ln := rig.Must(net.Listen("tcp", at.anyPort()))
			go func() { rig.Check(server.Serve(ln)) }()
			addrs = append(addrs, ln.Addr().String())
		}
		return strings.Join(addrs, ",")
	}
}

func connectGRPC(at setup, name, addrs string) (callFunc, func()) {
	var state resolver.State
	for addr := range strings.SplitSeq(addrs, ",") {
		state.Addresses = append(state.Addresses, resolver.Address{Addr: addr})
	}
	static := manual.NewBuilderWithScheme("static")
	static.InitialState(state)
	conn := rig.Must(grpc.NewClient("static:///"+group,
		grpc.WithResolvers(static),
		grpc.WithNoProxy(),
		grpc.WithDefaultServiceConfig(`{"loadBalancingConfig": [{"round_robin": {}}]}`),
		grpc.WithTransportCredentials(credentials.NewTLS(loadTLS(at.dir, name))),
		grpc.WithDefaultCallOptions(grpc.ForceCodecV2(rawcodec.Codec{}))))
	call := func(ctx context.Context, body []byte) (reply []byte, err error) {
		err = conn.Invoke(ctx, "/"+group+"/"+topic, &body, &reply)
		return reply, err
	}
	return call, func() { rig.Check(conn.Close()) }
}
