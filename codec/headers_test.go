package codec

import (
	"encoding/json"
	"strings"
	"testing"
)

const traceparent = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"

func TestHeaders(t *testing.T) {
	h, err := NewHeaders("TraceParent", traceparent, "empty", "", "city", "Zürich")
	if err != nil || h.Get("traceparent") != traceparent || h.Get("CITY") != "Zürich" || len(h.Map()) != 3 {
		t.Fatalf("got %v, %v; want the three headers", h, err)
	}
	var back Headers
	if text, _ := json.Marshal(h); json.Unmarshal(text, &back) != nil || back != h {
		t.Errorf("JSON %s decoded to %v, want %v", text, back, h)
	}
}

func TestHeadersAsCarrier(t *testing.T) {
	var h Headers
	h.Set("Traceparent", "old")
	before := h
	h.Set("TRACEPARENT", "new")
	h.Set("baggage", "user=ann")
	if want, _ := NewHeaders("traceparent", "new", "baggage", "user=ann"); h != want || before.Get("traceparent") != "old" {
		t.Errorf("got %v and the earlier copy %v, want %v and an unchanged copy", h, before, want)
	}
	if keys := strings.Join(h.Keys(), " "); keys != "baggage traceparent" {
		t.Errorf("got keys %q, want baggage and traceparent", keys)
	}
}

func TestSetRemembersARejectedHeader(t *testing.T) {
	for name, value := range map[string]string{"no name": "x", "baggage": strings.Repeat("x", MaxHeaderBytes), "text": "\n"} {
		var h Headers
		h.Set(name, value)
		if h.IsZero() {
			t.Errorf("%s: the headers are zero, so a call would not check them", name)
		}
		h.Set("later", "fits")
		if h.state().Rejected == nil || len(h.Keys()) != 1 {
			t.Errorf("%s: got the keys %v and the error %v, want one key and an error", name, h.Keys(), h.state().Rejected)
		}
	}
}

func TestHeaderErrorsOmitValues(t *testing.T) {
	parseErr := checkEntries("\x01\x00\x07asecret\n")
	errs := []error{parseErr, new(Headers).UnmarshalJSON([]byte(`{"secret==": ""}`))}
	for _, bad := range [][]string{
		{"secret"}, {"a", "secret\n"}, {"a", "secret\xff"}, {"a", strings.Repeat("secret", MaxHeaderBytes)}, {"a: secret", ""},
		{"secret/+", "="}, {strings.Repeat("secret", 20), "="},
	} {
		_, err := NewHeaders(bad...)
		errs = append(errs, err)
	}
	for i, err := range errs {
		if err == nil || strings.Contains(err.Error(), "secret") {
			t.Errorf("case %d: got %v, want an error without the value", i, err)
		}
	}
}

func TestHeaderErrorsSayWhatIsWrong(t *testing.T) {
	for want, bad := range map[string][]string{
		"the name of header 2 is not valid;":     {"a", "1", "b/", "2"},
		"the size of the headers is 8193 bytes,": {"a", strings.Repeat("v", MaxHeaderBytes)},
	} {
		if _, err := NewHeaders(bad...); err == nil || !strings.HasPrefix(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}
