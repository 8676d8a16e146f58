package cli_test

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"regexp"
	"strconv"
	"strings"
	"time"

	"github.com/parley-mesh/parley/client"
	"github.com/parley-mesh/parley/cmd/internal/agent/apitest"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

// goEntry adapts the public Go client to an entryPoint.
type goEntry struct {
	*client.Client
	ctx context.Context
}

func (m *mesh) goClient() goEntry {
	c, err := client.New(client.Config{Socket: m.info.Socket})
	if err != nil {
		m.t.Fatal(err)
	}
	m.t.Cleanup(func() { _ = c.Close() })
	return goEntry{c, m.ctx}
}

func (g goEntry) deliver(ctx context.Context, d api.Delivery, timeout time.Duration) report {
	return g.call(ctx, d, options(d), timeout)
}

func (g goEntry) raw(c apitest.OptionCase, d api.Delivery) report {
	return g.call(g.ctx, d, rawValues(c), testwait.Limit)
}

// call sends d with the options q.
func (g goEntry) call(ctx context.Context, d api.Delivery, q url.Values, timeout time.Duration) report {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	group := q.Get(api.ParamTo)
	q.Del(api.ParamTo)
	var opts []client.CallOption
	for name := range q {
		o, err := goOption(name, q.Get(name))
		if err != nil {
			return inexpressible
		}
		opts = append(opts, o)
	}
	var id string
	var err error
	switch d.Kind {
	case api.KindSend:
		err = g.Send(ctx, d.Node, d.Topic, d.Body, opts...)
	case api.KindRequest:
		_, err = g.Request(ctx, d.Node, d.Topic, d.Body, opts...)
	case api.KindPush:
		err = g.Push(ctx, d.Node, d.Topic, d.Body, opts...)
	case api.KindOutbox:
		id, err = g.Put(ctx, d.Node, d.Topic, d.Body, opts...)
	case api.KindBroadcast:
		_, err = g.BroadcastTo(ctx, group, d.Topic, d.Body, opts...)
	case api.KindPublish:
		_, err = g.Publish(ctx, d.Topic, d.Body, opts...)
	}
	return reportOfGo(id, err)
}

// goOption returns the option with the given name. It fails if the option's Go type has no such value.
func goOption(name, value string) (client.CallOption, error) {
	switch name {
	case "key":
		return client.Key(value), nil
	case "owner":
		return client.Owner(value), nil
	case "ttl":
		d, err := time.ParseDuration(value)
		return client.TTL(d), err
	case "delay":
		d, err := time.ParseDuration(value)
		return client.Delay(d), err
	case "attempts":
		n, err := strconv.Atoi(value)
		return client.Attempts(n), err
	case "at":
		t, _ := time.Parse(time.RFC3339, value) // an empty value is the zero time
		return client.At(t), nil
	}
	isOn, err := strconv.ParseBool(value)
	if !isOn {
		return client.CallOption{}, err
	}
	return map[string]func() client.CallOption{
		"wait": client.Wait, "alive": client.AliveOnly, "acked": client.Acked, "require": client.RequireSubscribers,
		"once": client.Once, "result": client.KeepResult,
	}[name](), nil
}

func (g goEntry) result(id string, timeout time.Duration) report {
	for {
		ctx, cancel := context.WithTimeout(g.ctx, timeout)
		result, err := g.JobResult(ctx, id)
		cancel()
		// On an overloaded machine, a short deadline can expire before the agent reports the job's state.
		if !errors.Is(err, client.ErrNoAgent) || timeout > testwait.Limit/2 {
			return reportOfGo(string(result), err)
		}
		timeout *= 4
	}
}

// messageFlag matches the flags that have a counterpart in package client.
var messageFlag = regexp.MustCompile(`--(wait|timeout|topic|ttl|owner|once|alive|reliable|result|delay|at|attempts|idempot|outbox|exec)`)

func reportOfGo(body string, err error) report {
	if err == nil {
		return report{body: body}
	}
	e, ok := errors.AsType[*client.Error](err)
	if !ok || messageFlag.MatchString(strings.ReplaceAll(e.Message, handlerError, "")) {
		return brokenTest(fmt.Errorf("not an error for a Go program: %w", err))
	}
	f := &api.Fault{Code: api.Code(e.Code), Message: e.Message}
	for outcome, target := range map[string]error{
		api.NotDelivered: client.ErrNotDelivered, api.HandlerFailed: client.ErrHandlerFailed, api.Unknown: client.ErrUnknownOutcome,
	} {
		if errors.Is(err, target) {
			f.Outcome += outcome
		}
	}
	return reportOf(f)
}
