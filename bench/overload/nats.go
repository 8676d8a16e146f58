package main

import (
	"context"
	"errors"
	"log"
	"strconv"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"

	"github.com/parley-mesh/parley/bench/internal/natsd"
	"github.com/parley-mesh/parley/bench/internal/rig"
)

// The NATS client drops a request when this many are already waiting at the replica.
const (
	defaultQueue = nats.DefaultMaxChanLen
	shortQueue   = 2 * workers
)

// deadlineHeader carries the caller's deadline in Unix nanoseconds. NATS does not propagate deadlines, so without
// the header the workers would spend their time on requests that expired long ago.
const deadlineHeader = "Deadline"

func dialNATS(dir, name, url string) *nats.Conn {
	logUnlessDropped := func(_ *nats.Conn, _ *nats.Subscription, err error) {
		if !errors.Is(err, nats.ErrSlowConsumer) {
			log.Printf("NATS client %s: %v", name, err)
		}
	}
	return rig.Must(nats.Connect(url, nats.Secure(loadTLS(dir, name)), nats.ErrorHandler(logUnlessDropped)))
}

func serveNATS(queueLength int) func(at setup) (url string) {
	return func(at setup) string {
		const maxPayload = 2 * mib // the default of 1 MiB includes the headers
		url := rig.Must(natsd.Start(server.Options{Host: at.ip, TLSConfig: loadTLS(at.dir, brokerName), MaxPayload: maxPayload}))
		for i := range at.replicas {
			conn, handle := dialNATS(at.dir, replicaName(i), url), at.newHandler(i)
			if at.workers == 0 {
				rig.Must(conn.QueueSubscribe(topic, group, func(m *nats.Msg) { go answerNATS(m, handle) }))
			} else {
				subscribeWorkers(conn, at.workers, queueLength, handle)
			}
			rig.Check(conn.Flush())
		}
		return url
	}
}

func subscribeWorkers(conn *nats.Conn, workers, queueLength int, handle handlerFunc) {
	queue := make(chan *nats.Msg, queueLength)
	rig.Must(conn.ChanQueueSubscribe(topic, group, queue))
	for range workers {
		go func() {
			for m := range queue {
				answerNATS(m, handle)
			}
		}()
	}
}

func answerNATS(m *nats.Msg, handle handlerFunc) {
	expiry := rig.Must(strconv.ParseInt(m.Header.Get(deadlineHeader), 10, 64))
	ctx, cancel := context.WithDeadline(context.Background(), time.Unix(0, expiry))
	defer cancel()
	if reply, err := handle(ctx); err == nil {
		rig.Check(m.Respond(reply))
	}
}

func connectNATS(at setup, name, url string) (callFunc, func()) {
	conn := dialNATS(at.dir, name, url)
	call := func(ctx context.Context, body []byte) ([]byte, error) {
		expiry, _ := ctx.Deadline()
		header := nats.Header{deadlineHeader: {strconv.FormatInt(expiry.UnixNano(), 10)}}
		reply, err := conn.RequestMsgWithContext(ctx, &nats.Msg{Subject: topic, Header: header, Data: body})
		if err != nil {
			return nil, err
		}
		return reply.Data, nil
	}
	return call, conn.Close
}
