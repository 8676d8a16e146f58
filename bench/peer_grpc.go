package main

import (
	"context"
	"io"
	"net"
	"strings"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"

	"github.com/parley-mesh/parley/bench/internal/orderpb"
	"github.com/parley-mesh/parley/bench/internal/rawcodec"
	"github.com/parley-mesh/parley/identity"
)

// grpcPeer is gRPC: unary calls for requests, a client's stream for one-way
// messages. Its codec hands bytes through, so that no protobuf is in the figures.
// The tests of orders use gRPC's standard protobuf codec instead.
type grpcPeer struct {
	identity *identity.Identity // nil: connections are open
}

func (p grpcPeer) credentials() credentials.TransportCredentials {
	if p.identity != nil {
		return credentials.NewTLS(p.identity.TLS())
	}
	return insecure.NewCredentials()
}

const (
	grpcEchoMethod  = "/bench/Echo"
	grpcOrderMethod = "/bench/Order"
)

var grpcPush = grpc.StreamDesc{StreamName: "Push", ClientStreams: true}

func (p grpcPeer) receive(t task, s *sink) (string, error) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return "", err
	}
	push := grpcPush
	push.Handler = func(_ any, stream grpc.ServerStream) error {
		for {
			var body []byte
			switch err := stream.RecvMsg(&body); err {
			case nil:
				s.take(body)
			case io.EOF:
				return nil
			default:
				return err
			}
		}
	}
	options := []grpc.ServerOption{grpc.Creds(p.credentials())}
	if !t.kind.hasOrders() {
		options = append(options, grpc.ForceServerCodecV2(rawcodec.Codec{}))
	}
	if t.kind.isProduction() {
		options = append(options, grpc.UnaryInterceptor(extractGRPCTrace))
	}
	srv := grpc.NewServer(options...)
	srv.RegisterService(&grpc.ServiceDesc{
		ServiceName: "bench",
		HandlerType: (*any)(nil),
		Methods:     []grpc.MethodDesc{{MethodName: "Echo", Handler: grpcEcho(t)}, {MethodName: "Order", Handler: grpcEchoOrder}},
		Streams:     []grpc.StreamDesc{push},
	}, struct{}{})
	go srv.Serve(l)
	return l.Addr().String(), nil
}

// grpcEcho returns the method's handler, in the form that protoc generates.
func grpcEcho(t task) grpc.MethodHandler {
	info := &grpc.UnaryServerInfo{FullMethod: grpcEchoMethod}
	echo := func(ctx context.Context, body any) (any, error) {
		t.work(ctx, (*body.(*[]byte))[waitIndex])
		return body, nil
	}
	return func(_ any, ctx context.Context, decode func(any) error, intercept grpc.UnaryServerInterceptor) (any, error) {
		body := new([]byte)
		if err := decode(body); err != nil {
			return nil, err
		}
		if intercept == nil {
			return echo(ctx, body)
		}
		return intercept(ctx, body, info, echo)
	}
}

func grpcEchoOrder(_ any, _ context.Context, decode func(any) error, _ grpc.UnaryServerInterceptor) (any, error) {
	order := new(orderpb.Order)
	if err := decode(order); err != nil {
		return nil, err
	}
	return order, nil
}

func injectGRPCTrace(ctx context.Context, method string, body, reply any, conn *grpc.ClientConn, next grpc.UnaryInvoker, options ...grpc.CallOption) error {
	return next(metadata.AppendToOutgoingContext(ctx, traceHeader, newTraceparent()), method, body, reply, conn, options...)
}

func extractGRPCTrace(ctx context.Context, body any, _ *grpc.UnaryServerInfo, next grpc.UnaryHandler) (any, error) {
	ctx, err := withTrace(ctx, strings.Join(metadata.ValueFromIncomingContext(ctx, traceHeader), ","))
	if err != nil {
		return nil, err
	}
	return next(ctx, body)
}

func (p grpcPeer) connect(t task) (sender, error) {
	options := []grpc.DialOption{grpc.WithTransportCredentials(p.credentials())}
	if !t.kind.hasOrders() {
		options = append(options, grpc.WithDefaultCallOptions(grpc.ForceCodecV2(rawcodec.Codec{})))
	}
	if t.kind.isProduction() {
		options = append(options, grpc.WithUnaryInterceptor(injectGRPCTrace),
			grpc.WithDefaultServiceConfig(`{"loadBalancingConfig": [{"round_robin": {}}]}`))
	}
	conn, err := grpc.NewClient(t.receiver, options...)
	if err != nil {
		return nil, err
	}
	s := &grpcSender{conn: conn, kind: t.kind}
	if t.kind.hasOrders() {
		s.order = newOrder(t.kind)
	}
	if t.kind == oneWay {
		s.stream, err = conn.NewStream(context.Background(), &grpcPush, "/bench/Push")
	}
	return s, err
}

type grpcSender struct {
	conn   *grpc.ClientConn
	kind   kind
	stream grpc.ClientStream
	order  *orderpb.Order
}

func (s *grpcSender) caller() (roundTrip, error) {
	if s.kind.hasOrders() {
		return orderCaller(s.order, s.echoOrder), nil
	}
	return func(body []byte) (reply []byte, err error) {
		ctx, cancel := s.kind.callContext()
		defer cancel()
		err = s.conn.Invoke(ctx, grpcEchoMethod, &body, &reply)
		return reply, err
	}, nil
}

func (s *grpcSender) echoOrder(order *orderpb.Order) (*orderpb.Order, error) {
	reply := new(orderpb.Order)
	err := s.conn.Invoke(context.Background(), grpcOrderMethod, order, reply)
	return reply, err
}

func (s *grpcSender) push(body []byte) error { return s.stream.SendMsg(&body) }
func (s *grpcSender) flush() error           { return nil }
func (s *grpcSender) close()                 { s.conn.Close() }
