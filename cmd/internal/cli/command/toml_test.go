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
		t.Errorf("got %q, %v; want CRLF converted to LF", saved.Join, err)
	}
}

func TestUnderscoresInKeysAndTables(t *testing.T) {
	p := testProgram()
	p.Tables = []Table{{Name: "my-table", Keys: func() FlagSet { return new(sendOptions) }}}
	path := filepath.Join(t.TempDir(), "parley.toml")
	read := func(config string) ([]*sendOptions, error) {
		writeConfig(t, path, config)
		c, _, err := p.Parse(testConsole(), []string{"parley", "send", "--config", path})
		if err != nil {
			return nil, err
		}
		return Tables[sendOptions](c, "my-table")
	}
	got, err := read("[[my_table]]\nkey_file = 'a'\n[[my_table]]\nkey-file = 'b'")
	if err != nil || len(got) != 2 || got[0].KeyFile != "a" || got[1].KeyFile != "b" {
		t.Errorf("got %+v, %v; want key files a and b", got, err)
	}
	for config, want := range map[string]string{
		"[[my_table]]\n[[my-table]]":                   "both [[my-table]] and [[my_table]]",
		"[[my_table]]\nkey_file = 'a'\nkey-file = 'b'": `"my_table[1].key-file" and "my_table[1].key_file"`,
		"key_file = 'a'\n[agent]\nkey-file = 'b'":      `"agent.key-file" and "key_file"`,
		"[my_table]":                      "[[my-table]], in double brackets",
		"[[my_tables]]":                   "[[my-table]], in double brackets",
		"[[my_tabel]]":                    `unknown key "my_tabel"`,
		"key_fiel = 'a'":                  `unknown key "key_fiel"; did you mean key-file?`,
		"[[my_table]]\nkey_fiel = 'a'":    `unknown key "my_table.key_fiel"; did you mean my-table.key-file?`,
		"key_file = 1.10":                 "key_file must be a string",
		"leaf_direct = 'x'":               "leaf_direct: invalid value",
		"[[my_table]]\nkey_file = 1.10":   "my_table[1].key_file must be a string",
		"[[my_table]]\nleaf_direct = 'x'": "my_table[1].leaf_direct: invalid value",
	} {
		if _, err := read(config); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: %v, want %s", config, err, want)
		}
	}
}
