package command

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// newHome sets a temporary home directory and a separate working directory.
func newHome(t *testing.T) string {
	home := t.TempDir()
	t.Setenv("HOME", home)
	t.Setenv("USERPROFILE", home)
	t.Chdir(t.TempDir())
	return home
}

func TestHomeIsExpandedInEverySource(t *testing.T) {
	home := newHome(t)
	want := filepath.Join(home, "id")
	if err := (Context{Join: []string{"a:1"}, Identity: "~/id"}).Save(filepath.Join(home, "parley/contexts/c.toml")); err != nil {
		t.Fatal(err)
	}
	writeConfig(t, filepath.Join(home, "p.toml"), `identity = "~/id"`)
	for _, c := range []struct{ flags, config, env string }{
		{"--identity=~/id", "", ""},
		{"", `identity = "$HOME/id"`, ""},
		{"", "", `PARLEY_IDENTITY="${HOME}/id"`},
		{"", "", "PARLEY_CONFIG=~/p.toml"},
		{"--context c", "", "XDG_CONFIG_HOME=" + home},
	} {
		_, options, err := parseWith(t, "send --topic ~/t "+c.flags, c.config, c.env)
		if o, _ := options.(*sendOptions); err != nil || o.Identity != want || o.topic != "~/t" {
			t.Errorf("%+v: got %+v, %v; want ~ expanded in the identity but not in the topic", c, o, err)
		}
	}
	got, err := new(Flags).SeedsOrInvitation(new([]string), "join", "").d.check("file:~/id")
	if !slices.Equal(got, []string{"file:" + want}) {
		t.Errorf("got invitation %q, %v; want ~ expanded", got, err)
	}
	if _, _, err := parseWith(t, "send", "", "PARLEY_SOCKET_DIR=~/run"); err == nil {
		t.Error("PARLEY_SOCKET_DIR=~/run is accepted")
	}
}

func TestHomeIsNotGuessed(t *testing.T) {
	newHome(t)
	for _, dir := range []string{"~/data", "$HOME/data", "~draft"} {
		if err := os.MkdirAll(dir, 0o700); err != nil {
			t.Fatal(err)
		}
	}
	for path, want := range map[string]string{
		"~ann/x": "only ~ and $HOME", "$HOMES/x": "only ~ and $HOME", `%APPDATA%\x`: "only ~ and $HOME",
	} {
		if got, err := ExpandHome(path); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %q, %v; want an error that contains %q", path, got, err, want)
		}
	}
	for _, path := range []string{"", "-", "./~/data", "~/data", "$HOME/data", "a~", "/a/$HOME", "~draft", "$1"} {
		if got, err := ExpandHome(path); got != path || err != nil {
			t.Errorf("%s: got %q, %v; want it unchanged", path, got, err)
		}
	}
}
