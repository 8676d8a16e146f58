package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/parley-mesh/parley/outbox"
)

// A load is traffic to far: callers that each repeat one call.
type load struct {
	callers int
	call    func() error
}

const (
	smallBody = 1 << 10
	largeBody = 64 << 10
	hugeBody  = 1 << 20
)

func (s *Station) newLoad(name string) (load, error) {
	ctx := context.Background()
	small, large := make([]byte, smallBody), make([]byte, largeBody)
	request := func(to, topic string, body []byte) func() error {
		return func() error {
			_, err := s.node.Mail.Request(ctx, to, topic, body)
			return err
		}
	}
	natsRequest := func(subject string) func() error {
		return func() error {
			_, err := s.nats.Request(subject, small, time.Minute)
			return err
		}
	}
	// put keeps a backlog in the outbox, and pauses after each message or while the outbox is full.
	put := func(to, topic string, pause time.Duration) func() error {
		return func() error {
			_, err := s.node.Outbox.Put(ctx, to, topic, small, outbox.Options{})
			if errors.As(err, new(*outbox.FullError)) {
				time.Sleep(100 * time.Millisecond)
				return nil
			}
			time.Sleep(pause)
			return err
		}
	}

	switch name {
	case "tcp":
		conn, err := net.Dial("tcp", address(far).String()+tcpPort)
		return load{1, func() error {
			_, err := conn.Write(large)
			return err
		}}, err
	case "stream":
		stream, err := s.node.Mail.Stream(ctx, s.peer, "count")
		return load{1, func() error { return stream.Send(ctx, large) }}, err
	case "push":
		return load{1, func() error { return s.node.Mail.Push(ctx, "far", "count", small) }}, nil
	case "publish":
		return load{1, func() error {
			_, err := s.node.Topics.Publish(ctx, "count", small)
			return err
		}}, nil
	case "request":
		return load{4096, request("far", "count", small)}, nil
	case "huge":
		return load{8, request("far", "count", make([]byte, hugeBody))}, nil
	case "outbox":
		return load{512, put("far", "count", 0)}, nil
	case "jobs":
		return load{64, request("@workers", "job", small)}, nil
	case "jobs-stored":
		return load{64, put("@workers", "job", 50*time.Millisecond)}, nil
	case "nats-publish":
		return load{1, func() error { return s.nats.Publish("count", small) }}, nil
	case "nats-request":
		return load{4096, natsRequest("count")}, nil
	case "nats-jobs":
		return load{64, natsRequest("job")}, nil
	}
	return load{}, fmt.Errorf("there is no load %q", name)
}

// StartLoad starts a load, which runs until the station is killed. A caller ends at its first error.
func (s *Station) StartLoad(name string, _ *time.Duration) error {
	l, err := s.newLoad(name)
	if err != nil {
		return err
	}
	for range l.callers {
		go func() {
			var err error
			for err == nil {
				err = l.call()
			}
			s.failure.CompareAndSwap(nil, &err)
		}()
	}
	return nil
}

// CheckLoad fails if a call of the load has failed, or a published message was dropped.
func (s *Station) CheckLoad(int, *time.Duration) error {
	if err := s.failure.Load(); err != nil {
		return *err
	}
	if s.node == nil {
		return nil
	}
	if stats := s.node.Topics.Stats(); stats.Dropped > 0 {
		return fmt.Errorf("%d of %d published messages were dropped", stats.Dropped, stats.Published)
	}
	return nil
}

// Request times one request to far with a body of the given size, and no deadline.
func (s *Station) Request(size int, took *time.Duration) error {
	began := time.Now()
	_, err := s.node.Mail.Request(context.Background(), "far", "probe", make([]byte, size))
	*took = time.Since(began)
	return err
}

// Probe sends ten requests of one byte a second for the given time, and returns their median.
func (s *Station) Probe(span time.Duration, median *time.Duration) error {
	const interval = 100 * time.Millisecond
	took := make([]time.Duration, max(span/interval, 1))
	errs := make([]error, len(took))
	var wg sync.WaitGroup
	for i := range took {
		wg.Go(func() { errs[i] = s.Request(1, &took[i]) })
		time.Sleep(interval)
	}
	wg.Wait()
	slices.Sort(took)
	*median = took[len(took)/2]
	return firstError(errs)
}

// PutBacklog puts size bytes into the outbox at once, as messages of 64 KiB.
func (s *Station) PutBacklog(size int, _ *time.Duration) error {
	errs := make([]error, size/largeBody)
	var wg sync.WaitGroup
	for i := range errs {
		wg.Go(func() {
			_, errs[i] = s.node.Outbox.Put(context.Background(), "far", "count", make([]byte, largeBody), outbox.Options{})
		})
	}
	wg.Wait()
	return firstError(errs)
}

func firstError(errs []error) error {
	for _, err := range errs {
		if err != nil {
			return err
		}
	}
	return nil
}

// SendFile times the file over plain TCP, from the dial until the receiver has closed the connection.
func (s *Station) SendFile(_ int, took *time.Duration) error {
	f, err := os.Open(fileName)
	if err != nil {
		return err
	}
	defer f.Close()
	began := time.Now()
	conn, err := net.Dial("tcp", address(far).String()+filePort)
	if err != nil {
		return err
	}
	defer conn.Close()
	if _, err := io.Copy(conn, f); err != nil {
		return err
	}
	if err := conn.(*net.TCPConn).CloseWrite(); err != nil {
		return err
	}
	_, err = io.Copy(io.Discard, conn)
	*took = time.Since(began)
	return err
}
