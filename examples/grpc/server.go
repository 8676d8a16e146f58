package main

import (
	"context"
	"fmt"
	"io"

	"google.golang.org/grpc"
	"google.golang.org/grpc/health"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/peer"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/netconn"
)

const (
	group        = "@health"
	listenerName = "grpc"
)

// serve answers calls as a member of the group until ctx is canceled.
func serve(ctx context.Context, node *parley.Node, out io.Writer) error {
	listener, err := node.Listen(listenerName)
	if err != nil {
		return err
	}
	if err := node.Enter(group); err != nil {
		return err
	}
	server := grpc.NewServer()
	healthpb.RegisterHealthServer(server, service{health.NewServer(), out})
	go server.Serve(listener)
	<-ctx.Done()
	server.Stop() // GracefulStop would wait for the streams of Watch, which never end
	return nil
}

// service is gRPC's health service, and prints who calls it.
type service struct {
	*health.Server
	out io.Writer
}

func (s service) Check(ctx context.Context, request *healthpb.HealthCheckRequest) (*healthpb.HealthCheckResponse, error) {
	fmt.Fprintln(s.out, caller(ctx).Node, "checks")
	return s.Server.Check(ctx, request)
}

func (s service) Watch(request *healthpb.HealthCheckRequest, stream healthpb.Health_WatchServer) error {
	fmt.Fprintln(s.out, caller(stream.Context()).Node, "watches")
	return s.Server.Watch(request, stream)
}

// caller returns the node that made the call. The server must use only listeners from node.Listen.
func caller(ctx context.Context) *netconn.Addr {
	p, _ := peer.FromContext(ctx) // a handler's context always has a peer
	return p.Addr.(*netconn.Addr)
}
