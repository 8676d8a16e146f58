package api

import (
	"strings"
	"testing"
)

func TestWildcardsOfOtherSystemsGetAdvice(t *testing.T) {
	for _, pattern := range []string{"", "*", "orders.*", "orders", "orders*", "orders/*", "orders.*.eu", "*.new", "orders/new", "lang.c++", "#general", "a->b", "two words"} {
		if err := CheckPattern(pattern); err != nil {
			t.Errorf("%q: %v", pattern, err)
		}
	}
	for remedy, patterns := range map[string][]string{
		`as in "orders.*"`:    {"orders.>", "orders.#"},
		`as in "orders/*"`:    {"orders/#", "orders/+", "orders/+/eu"},
		`as in "*"`:           {"#", ">", "+/new"},
		`begins with "home/"`: {"home/+", "home/+/temp", "home/#/temp"},
		`"home.*.temp"`:       {"home/+/temp"},
		"one whole token":     {"orders.**", "or*ders", "**"},
		"reserved":            {"$SYS.>", "$outbox"},
		"whitespace":          {"orders.new ", " orders"},
		"control":             {"orders\r"},
	} {
		for _, pattern := range patterns {
			if err := CheckPattern(pattern); err == nil || !strings.Contains(err.Error(), remedy) {
				t.Errorf("%q: got %v, want %s", pattern, err, remedy)
			}
		}
	}
}

func TestExactAdviceHasNoWarning(t *testing.T) {
	for _, pattern := range []string{"orders.>", "orders/#", "orders.+.new", "orders.+.>"} {
		if err := CheckPattern(pattern); err == nil || strings.Contains(err.Error(), "but") {
			t.Errorf("%q: got %v, want advice without a warning", pattern, err)
		}
	}
}
