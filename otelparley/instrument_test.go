package otelparley_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"go.opentelemetry.io/otel"
	"go.opentelemetry.io/otel/baggage"
	"go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/propagation"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/otelparley"
)

func TestFailedCallSpans(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		shop := w.pair(func(context.Context) error { return &parley.Failure{Code: "declined", Text: "no funds"} })
		t.Log(send(t.Context(), shop, "billing", "orders.7"))
		client, server := w.both()
		for _, span := range []sdktrace.ReadOnlySpan{client, server} {
			status := span.Status()
			if status.Code != codes.Error || !strings.Contains(status.Description, "no funds") || attr(span, "parley.failure.code") != "declined" {
				t.Errorf("the %v span has the status %v and the attributes %v", span.SpanKind(), status, span.Attributes())
			}
		}
	})
}

func TestBodiesAndHeadersAreNotRecorded(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		const secret = "4111111111111111.5"
		shop := w.pair(succeed)
		headers, err := parley.NewHeaders("token", secret)
		must(t, err)
		err = shop.Mail.Send(parley.WithHeaders(t.Context(), headers), "billing", "orders.7", []byte(secret))
		if !strings.Contains(fmt.Sprint(err), secret) {
			t.Fatalf("got %v, want an error that quotes the body", err)
		}
		for _, span := range w.ended() {
			if text := fmt.Sprint(span.Status(), span.Attributes(), span.Events()); strings.Contains(text, secret) {
				t.Error(text)
			}
		}
	})
}

func TestTopicsAndFailureCodesCreateNoSeries(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		calls := 0
		shop := w.pair(func(context.Context) error {
			calls++
			return &parley.Failure{Code: fmt.Sprint("code", calls)}
		})
		for i := range 1000 {
			_ = ask(t.Context(), shop, "billing", fmt.Sprint("orders.", i))
			_ = ask(t.Context(), shop, "billing", fmt.Sprint("other.", i))
		}
		w.expect(
			"client request orders.* HANDLER_FAILED failure billing", "client request _OTHER NOT_DELIVERED no_listener billing",
			"server request orders.* HANDLER_FAILED failure shop", "server request _OTHER NOT_DELIVERED no_listener shop",
		)
		for _, span := range w.spans.Ended() {
			if name := span.Name(); name != "orders.*" && name != "parley" {
				t.Fatalf("a span is named %q", name)
			}
		}
	})
}

func TestRoutesForEachIDAreBounded(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		mux := parley.NewMux()
		shop := w.start(parley.Config{Name: "shop", Handler: mux})
		for i := range 1000 {
			topic := fmt.Sprint("orders.", i)
			parley.Receive(mux, topic, func(context.Context, parley.Message, int) error { return nil })
			must(t, ask(t.Context(), shop, "shop", topic))
		}
		if n := len(w.histograms()["server"].DataPoints); n != 256+1 {
			t.Errorf("got %d series, want 256 and _OTHER", n)
		}
		w.spans.Reset()
		must(t, ask(t.Context(), shop, "shop", "orders.0"))
		if _, server := w.both(); server.Name() != "orders.0" {
			t.Errorf("an early route is now reported as %q", server.Name())
		}
	})
}

func TestExistingInterceptor(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		echo := parley.HandlerFunc(func(_ context.Context, m parley.Message) ([]byte, error) {
			return nil, errors.New("tenant " + m.Headers.Get("tenant"))
		})
		w.start(parley.Config{Name: "billing", Handler: echo})
		shop := w.start(parley.Config{Name: "shop", Intercept: func(ctx context.Context, call *parley.Call, next func(context.Context) error) error {
			call.Headers.Set("tenant", "acme")
			_ = next(ctx) // the span must report the error regardless
			return nil
		}})
		if err := ask(t.Context(), shop, "billing", "orders.7"); !strings.Contains(fmt.Sprint(err), "tenant acme") {
			t.Errorf("got %v, want the header of the interceptor", err)
		}
		w.expect("client request orders.* HANDLER_FAILED _OTHER billing", "server request * HANDLER_FAILED _OTHER shop")
	})
}

func TestMisuseIsReported(t *testing.T) {
	var reported []error
	otel.SetErrorHandler(otel.ErrorHandlerFunc(func(err error) { reported = append(reported, err) }))
	defer otel.SetErrorHandler(otel.ErrorHandlerFunc(func(error) {}))
	inWorld(t, func(t *testing.T, w *world) {
		cfg := w.Config(parley.Config{Name: "shop", Handler: parley.NewMux()})
		otelparley.Instrument(&cfg, append(w.opts, otelparley.WithTopics("a*b"), otelparley.WithTracerProvider(nil))...)
		otelparley.Instrument(&cfg, w.opts...)
		t.Log(ask(t.Context(), w.join(cfg), "shop", "orders.7"))
		w.both()
	})
	if text := fmt.Sprint(reported); !strings.Contains(text, `"a*b"`) || !strings.Contains(text, "already instrumented") {
		t.Errorf("reported %s, want the invalid pattern and the second call", text)
	}
}

func TestNilHandlersStayNil(t *testing.T) {
	var cfg parley.Config
	otelparley.Instrument(&cfg)
	if cfg.Handler != nil || cfg.BroadcastHandler != nil || cfg.InboxHandler != nil {
		t.Error("Instrument has set a handler")
	}
}

func TestWithPropagators(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		w.opts = append(w.opts, otelparley.WithPropagators(propagation.Baggage{}))
		shop := w.pair(func(ctx context.Context) error {
			if baggage.FromContext(ctx).Member("tenant").Value() != "acme" {
				return errors.New("the baggage is missing")
			}
			return nil
		})
		bag, err := baggage.Parse("tenant=acme")
		must(t, err)
		must(t, ask(baggage.ContextWithBaggage(t.Context(), bag), shop, "billing", "orders.7"))
		if client, server := w.both(); isChild(server, client) {
			t.Error("the default propagator was used")
		}
	})
}

func TestFullHeadersDoNotFailTheCall(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		shop := w.pair(succeed)
		var headers parley.Headers
		for i := range codec.MaxHeaders {
			headers.Set(fmt.Sprint("h", i), "v")
		}
		must(t, ask(parley.WithHeaders(t.Context(), headers), shop, "billing", "orders.7"))
		headers.Set("extra", "v")
		if ask(parley.WithHeaders(t.Context(), headers), shop, "billing", "orders.7") == nil {
			t.Error("the program's own excess header was accepted")
		}
	})
}

func TestRoutesAreVisibleBehindTheWrapper(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		shop := w.pair(succeed)
		for name, call := range map[string]caller{"request": ask, "accepted": sendAccepted, "stream": stream} {
			err := call(t.Context(), shop, "billing", "order.7")
			if !errors.Is(err, parley.ErrNoListener) || !strings.Contains(err.Error(), `did you mean "orders.*"`) {
				t.Errorf("%s: got %v, want ErrNoListener with a suggestion", name, err)
			}
		}
	})
}

func TestLimitSpreadsGroupMessages(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		mux := parley.NewMux() // shared by both workers
		parley.Receive(mux, "orders.*", func(context.Context, parley.Message, int) error {
			time.Sleep(time.Second)
			return nil
		})
		for _, name := range []string{"w1", "w2"} {
			must(t, w.start(parley.Config{Name: name, Handler: parley.Limit(1, mux)}).Enter("workers"))
		}
		shop := w.start(parley.Config{Name: "shop"})
		for range 2 {
			must(t, push(t.Context(), shop, "@workers", "orders.7"))
		}
		synctest.Wait()
		if stats := w.Node("w1").Mail.GroupStats(); stats["@workers"].Slots != 1 {
			t.Errorf("the limit is not visible: %+v", stats)
		}
		w.expect("client push orders.* OK w1", "client push orders.* OK w2", "server push orders.* OK shop")
		if n := len(w.spans.Ended()); n != 4 {
			t.Errorf("got %d spans, want 4", n)
		}
	})
}
