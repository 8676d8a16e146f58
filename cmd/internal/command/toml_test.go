package command

import (
	"path/filepath"
	"strings"
	"testing"
)

func TestLineEndingsInMultilineStrings(t *testing.T) {
	for value, want := range map[string]string{
		"\"\"\"\na\n\nb\n\"\"\"":     "a\n\nb\n",
		"'''\na \\\nb\n'''":          "a \\\nb\n",
		"\"\"\"a \\\n\n  b\nc\"\"\"": "a b\nc",
		"\"\"\"a\\r\nb\\r\\n\"\"\"":  "a\r\nb\r\n",
	} {
		for _, ending := range []string{"\n", "\r\n", "\r\r\n"} {
			config := strings.ReplaceAll("[listen]\nexec = "+value+"\n[[handler]]\nexec = "+value+"\n", "\n", ending)
			c, options, err := parseWith(t, "listen", config)
			if err != nil {
				t.Errorf("%q: %v", config, err)
				continue
			}
			handlers, err := Tables[listenOptions](c, "handler")
			if err != nil {
				t.Fatal(err)
			}
			if got := options.(*listenOptions).exec; got != want || handlers[0].exec != want {
				t.Errorf("%q: got %q and %q, want %q", config, got, handlers[0].exec, want)
			}
		}
	}
}

func TestLineEndingsInContext(t *testing.T) {
	saved := Context{File: filepath.Join(t.TempDir(), "prod.toml")}
	writeConfig(t, saved.File, "join = '''exec:echo a\r\necho b'''\r\n")
	if err := saved.read(); err != nil || saved.Join[0] != "exec:echo a\necho b" {
		t.Errorf("got %q, %v", saved.Join, err)
	}
}
