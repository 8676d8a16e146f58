//go:build unix

package cli

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestAgentCheck(t *testing.T) {
	t.Chdir(t.TempDir())
	t.Setenv("PARLEY_SOCKET_DIR", "sockets")
	if err := errors.Join(os.WriteFile("dos", []byte("#!/bin/sh\r\n"), 0o700), os.WriteFile("text", nil, 0o600)); err != nil {
		t.Fatal(err)
	}
	const handler = "[[handler]]\nexec = 'touch ran'\n"
	for config, want := range map[string]string{
		"\ufeffdata-dir = 'd'\r\n" + handler + "[[handler]]\r\nworker = 'while read m; do :; done'": "valid: node n with 2 handlers",

		handler + "[[event-handler]]\nexec = 'touch ran'\ntimeout = '30s'": "valid: node n with 2 handlers",

		"[[event_handler]]\nexec = 'cat'":          "valid: node n with 1 handler",
		"[[event_handler]]\nexec = ' '":            "event_handler[1] has no command",
		"[[event_handler]]\nexec = 'no-such-tool'": "event_handler[1] cannot run",

		"[event-handler]\nexec = 'cat'":                    "[[event-handler]], in double brackets",
		"[[event-handler]]\nexec = ' '":                    "event-handler[1] has no command",
		"[[event-handler]]\nexec = 'no-such-tool'":         "event-handler[1] cannot run",
		"[[event-handler]]\nexec = 'cat'\ntimeout = '-1s'": "event-handler[1].timeout",
		"[[event-handler]]\nexce = 'cat'":                  "event-handler.exec",
		"[events]\nexec = 'cat'":                           "[[event-handler]]",
		"[[events]]\nexec = 'cat'":                         "[[event-handler]]",

		"[handler]\nexec = 'cat'":             "double brackets",
		"[[handlers]]\nexec = 'cat'":          "[[handler]]",
		handler + "[[handler]]":               "handler[2] has no command",
		handler + "worker = 'cat'":            "use only one of them",
		handler + "topics = ['a']":            "handler.topic",
		handler + "data-dir = 'd'":            "before the first table",
		handler + "topic = 'a.>'":             "a.*",
		handler + "topic = 1.10":              "in quotes",
		handler + "group = 'role=web'":        "is a tag",
		handler + "timeout = '-1s'":           "handler[1].timeout",
		handler + "parallel = 'many'":         "whole number",
		"[[handler]]\nexec = ['ls', '-l']":    "one value",
		"[[handler]]\nexec = './dos'":         "CRLF",
		"[[handler]]\nexec = './text x'":      "chmod +x",
		"[[handler]]\nexec = 'no-such-tool'":  "not on the PATH",
		"[[handler]]\nexec = 'echo \"unpair'": "cannot run",
		"[ping]\ncount = 'x'":                 "ping.count",
		"retry-for = '0s'":                    "must be positive",
		"group-retry-for = '0s'":              "must be positive",
		"profile = 'lam'":                     "--profile",
		"files = 'text'":                      "not a directory",
		"http = '8080'":                       "HOST:PORT",
		"monitor = 'yes'":                     "--monitor",
		"check = true":                        "unknown key",
	} {
		if err := os.WriteFile("parley.toml", []byte(config), 0o600); err != nil {
			t.Fatal(err)
		}
		var out strings.Builder
		code := Run(t.Context(), strings.Fields("parley agent -n n -b 127.0.0.1:0 --check --config parley.toml"), Streams{Stdout: &out, Stderr: &out})
		if !strings.Contains(out.String(), want) || (code == 0) != strings.HasPrefix(want, "valid") {
			t.Errorf("%q: exit code %d, want %q in: %s", config, code, want, &out)
		}
	}
	if files, _ := filepath.Glob("*"); len(files) != 3 {
		t.Errorf("the check created files: %q", files)
	}
}
