//go:build integration

package clients

import (
	"context"
	"encoding/json"
	"errors"
	"os"
	"strings"
	"sync"

	"github.com/parley-mesh/parley/client"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

// goDriver is the Go counterpart of testdata/driver.py and testdata/driver.js.
type goDriver struct {
	client   *client.Client
	releases sync.Map // a channel for each name, which is closed to release its handler
	output   sync.Mutex
}

func runGoDriver(socket string) error {
	c, err := client.New(client.Config{Socket: socket, Timeout: testwait.Limit})
	if err != nil {
		return err
	}
	d := &goDriver{client: c}
	for orders := json.NewDecoder(os.Stdin); ; {
		var o order
		if err := orders.Decode(&o); err != nil {
			return err
		}
		go func() {
			if err := d.follow(context.Background(), o); err != nil {
				panic(err)
			}
		}()
	}
}

func (d *goDriver) follow(ctx context.Context, o order) (err error) {
	switch o.Do {
	case "listen":
		_, err = d.client.Listen(ctx, o.Topic, d.handle, client.InGroup(o.To), client.Slots(32))
		d.report(event{Event: "listening", Name: o.Topic})
	case "release":
		close(d.release(o.Name))
	case "shutdown":
		d.report(event{Event: "closing"})
		err = d.client.Shutdown(ctx)
		d.report(event{Event: "closed"})
	default:
		value, err := d.call(ctx, o)
		if err != nil {
			value = err.Error()
		}
		d.report(event{Event: "result", Name: o.Name, Outcome: outcomeOf(err), Value: value, Denied: errors.Is(err, client.ErrForbidden)})
	}
	return err
}

func (d *goDriver) call(ctx context.Context, o order) (string, error) {
	body := []byte(o.Name)
	if o.Size > 0 {
		body = make([]byte, o.Size)
	}
	if o.Do == "request" {
		reply, err := d.client.Request(ctx, o.To, o.Topic, body, client.Wait())
		return string(reply), err
	}
	if o.Do == "query" {
		return d.query(ctx, o, body)
	}
	options := []client.CallOption{client.KeepResult()}
	if o.Key != "" {
		options = append(options, client.Key(o.Key))
	}
	if o.Attempts > 0 {
		options = append(options, client.Attempts(o.Attempts))
	}
	return d.client.Put(ctx, o.To, o.Topic, body, options...)
}

func (d *goDriver) query(ctx context.Context, o order, body []byte) (string, error) {
	var replies []byte
	for reply, err := range d.client.RequestAll(ctx, o.To, o.Topic, body) {
		if err != nil {
			return "", err
		}
		replies = append(replies, reply.Body...)
	}
	return string(replies), nil
}

func outcomeOf(err error) string {
	switch {
	case err == nil:
		return succeeded
	case errors.Is(err, client.ErrNotDelivered):
		return notDelivered
	case errors.Is(err, client.ErrUnknownOutcome):
		return unknown
	}
	return "other"
}

func (d *goDriver) handle(ctx context.Context, m client.Message) ([]byte, error) {
	name := string(m.Body)
	d.report(event{Event: "started", Name: name})
	if strings.HasPrefix(name, "held") {
		select {
		case <-d.release(name):
		case <-ctx.Done():
			d.report(event{Event: "canceled", Name: name})
			return nil, ctx.Err()
		}
	}
	return m.Body, nil
}

func (d *goDriver) release(name string) chan struct{} {
	released, _ := d.releases.LoadOrStore(name, make(chan struct{}))
	return released.(chan struct{})
}

func (d *goDriver) report(e event) {
	d.output.Lock()
	defer d.output.Unlock()
	_ = json.NewEncoder(os.Stdout).Encode(e) // fails only if the test has exited
}
