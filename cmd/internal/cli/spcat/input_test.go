package spcat

import (
	"context"
	"errors"
	"io"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// drain returns all remaining messages of an Input.
func drain(t *testing.T, in Input) (all []string, err error) {
	t.Helper()
	for {
		body, err := in.Next(t.Context())
		if err != nil {
			if errors.Is(err, io.EOF) {
				err = nil
			}
			return all, err
		}
		all = append(all, string(body))
	}
}

func TestLines(t *testing.T) {
	long := strings.Repeat("x", 100<<10) // longer than the read buffer
	for _, test := range []struct {
		text string
		want []string
	}{
		{"", nil},
		{"one", []string{"one"}},
		{"one\n", []string{"one"}},
		{"one\n\n two \r\n", []string{"one", "", " two \r"}},
		{"\n", []string{""}},
		{long + "\n" + long, []string{long, long}},
		{"\xff\x00\nb", []string{"\xff\x00", "b"}},
	} {
		in := Lines(t.Context(), strings.NewReader(test.text), 1<<20, 0, 0)
		got, err := drain(t, in)
		if err != nil || strings.Join(got, "|") != strings.Join(test.want, "|") || len(got) != len(test.want) {
			t.Errorf("%.20q: got %.20q, %v; want %.20q", test.text, got, err, test.want)
		}
		if in.Unfinished() {
			t.Errorf("%.20q: Unfinished() = true at EOF", test.text)
		}
	}
	in := Lines(t.Context(), strings.NewReader("a\nb\nc\n"), 10, 2, 0)
	if got, err := drain(t, in); err != nil || strings.Join(got, "|") != "a|b" || in.Unfinished() {
		t.Errorf("with a count of 2: got %q, %v; want a and b", got, err)
	}
}

func TestLinesTooLong(t *testing.T) {
	for text, ok := range map[string]bool{"12345678\n": true, "12345678": true, "123456789\n": false, "123456789": false} {
		_, err := drain(t, Lines(t.Context(), strings.NewReader(text), 8, 0, 0))
		var long *TooLongError
		if ok != (err == nil) || !ok && !errors.As(err, &long) {
			t.Errorf("%q: got error %v, want success = %v", text, err, ok)
		}
	}
	if b, err := ReadAll("f", strings.NewReader("12345678"), 8); err != nil || len(b) != 8 {
		t.Errorf("got %q, %v; want all 8 bytes", b, err)
	}
	var long *TooLongError
	if _, err := ReadAll("f", strings.NewReader("123456789"), 8); !errors.As(err, &long) {
		t.Error(err)
	}
}

func TestLinesReturnsWhenContextIsCanceled(t *testing.T) {
	r, w := io.Pipe()
	defer w.Close() // ends the blocked read
	ctx, cancel := context.WithCancelCause(t.Context())
	in := Lines(ctx, r, 10, 0, 0)
	cause := errors.New("interrupted")
	time.AfterFunc(10*time.Millisecond, func() { cancel(cause) })
	if _, err := in.Next(ctx); !errors.Is(err, cause) {
		t.Error(err)
	}
	if in.Unfinished() {
		t.Error("Unfinished() = true although no input was pending")
	}
	in = Lines(t.Context(), strings.NewReader("a\nb\n"), 10, 0, 0)
	if _, err := in.Next(t.Context()); err != nil || !in.Unfinished() {
		t.Errorf("after one of two lines: got error %v and Unfinished() = %v, want nil and true", err, in.Unfinished())
	}
}

func TestRepeat(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, test := range []struct {
			count    int
			interval time.Duration
			want     int
			took     time.Duration
		}{{0, 0, 1, 0}, {3, 0, 3, 0}, {3, time.Second, 3, 2 * time.Second}, {1, time.Hour, 1, 0}} {
			began := time.Now()
			in := Repeat([]byte("x"), test.count, test.interval)
			got, err := drain(t, in)
			if took := time.Since(began); err != nil || len(got) != test.want || took != test.took || in.Unfinished() {
				t.Errorf("%+v: got %d messages in %v, error %v", test, len(got), took, err)
			}
		}
		// Without a count, Repeat never ends. The time spent sending counts toward the interval.
		in := Repeat([]byte("x"), 0, time.Second)
		began := time.Now()
		for range 10 {
			if _, err := in.Next(t.Context()); err != nil {
				t.Fatal(err)
			}
			time.Sleep(300 * time.Millisecond)
		}
		if took := time.Since(began); took != 9300*time.Millisecond {
			t.Errorf("ten messages took %v, want 9.3s", took)
		}
		ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
		defer cancel()
		if _, err := in.Next(ctx); !errors.Is(err, context.DeadlineExceeded) || in.Unfinished() {
			t.Error(err)
		}
		ctx, cancel = context.WithCancel(t.Context())
		cancel()
		in = Repeat(nil, 5, 0)
		if _, err := in.Next(ctx); !errors.Is(err, context.Canceled) || !in.Unfinished() {
			t.Error(err)
		}
	})
}
