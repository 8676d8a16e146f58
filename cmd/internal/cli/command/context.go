package command

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/BurntSushi/toml"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/control/socket"
	"github.com/parley-mesh/parley/internal/storage/fsutil"
	"github.com/parley-mesh/parley/internal/text/suggest"
)

// A Context is a saved set of settings for connecting to a cluster. It is also the format of the context file and of
// --json.
type Context struct {
	Name     string   `json:"name" toml:"-"`
	File     string   `json:"file" toml:"-"`
	Agent    string   `json:"agent,omitempty" toml:"agent,omitempty"`
	Socket   string   `json:"socket,omitempty" toml:"socket,omitempty"`
	Join     []string `json:"join,omitempty" toml:"join,omitempty"`
	Identity string   `json:"identity,omitempty" toml:"identity,omitempty"`
	Cluster  string   `json:"cluster,omitempty" toml:"cluster,omitempty"`
	KeyFile  string   `json:"key_file,omitempty" toml:"key-file,omitempty"`
	Profile  string   `json:"profile,omitempty" toml:"profile,omitempty"`
	Insecure bool     `json:"insecure,omitempty" toml:"insecure,omitempty"`

	profileFrom Source
}

// Flags declares the flags that a context stores, which are also the keys of its file. They have no environment
// variables, so that only explicit flags are saved.
func (s *Context) Flags(f *Flags) {
	f.agent(&s.Agent).CommandLineOnly()
	f.socket(&s.Socket).CommandLineOnly()
	f.SeedsOrInvitation(&s.Join, "join", "join through the seed at `HOST:PORT` for each call; repeatable. An invitation, or file:PATH with one, provides both the seeds and an identity").
		Heading(JoinHeading).CommandLineOnly()
	f.insecure(&s.Insecure).CommandLineOnly()
	f.String(&s.Identity, "identity", identityUsage).Heading(JoinHeading).CommandLineOnly()
	f.Cluster(&s.Cluster, clusterUsage).Heading(JoinHeading).CommandLineOnly()
	f.String(&s.KeyFile, "key-file", keyFileUsage).Alias("k").Heading(JoinHeading).CommandLineOnly()
	f.Profile(&s.Profile, profileUsage).Heading(JoinHeading).CommandLineOnly().Source(&s.profileFrom)
}

// ContextKey is one setting of a context. Values is empty if it is not set.
type ContextKey struct {
	Name   string
	Values []string
}

func (s Context) Keys() []ContextKey {
	one := func(value string) []string {
		if value == "" {
			return nil
		}
		return []string{value}
	}
	var insecure []string
	if s.Insecure {
		insecure = one("true")
	}
	return []ContextKey{
		{"agent", one(s.Agent)}, {"socket", one(s.Socket)}, {"join", s.Join},
		{"identity", one(s.Identity)}, {"cluster", one(s.Cluster)}, {"key-file", one(s.KeyFile)},
		{"profile", one(s.Profile)}, {"insecure", insecure},
	}
}

func (s *Context) Resolve(dir string) (err error) {
	if !s.profileFrom.Given() {
		s.Profile = "" // the default is not saved
	}
	if err := socket.CheckNotURL(s.Socket); err != nil {
		return err
	}
	for _, path := range []*string{&s.Socket, &s.Identity, &s.KeyFile} {
		if *path == "" || filepath.IsAbs(*path) {
			continue
		}
		*path, err = filepath.Abs(filepath.Join(dir, *path))
		if err != nil {
			return err
		}
	}
	return s.check()
}

func (s Context) check() error {
	switch local := s.Agent != "" || s.Socket != ""; {
	case local == (len(s.Join) > 0), s.Agent != "" && s.Socket != "":
		return errors.New("a context needs exactly one of --join, --agent and --socket")
	case slices.ContainsFunc(s.Join, IsInvitation):
		return errors.New(invitationPlace)
	case local && (s.Insecure || s.Identity+s.Cluster+s.KeyFile+s.Profile != ""):
		return errors.New("a local agent has its own identity and cluster settings; use those flags only with --join")
	case !slices.Contains(profiles, cmp.Or(s.Profile, "lan")):
		return fmt.Errorf("--profile is %q; use lan, wan or local", s.Profile)
	}
	return nil
}

func (s Context) Save(path string) error {
	b, err := toml.Marshal(s)
	if err != nil {
		return err
	}
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return err
	}
	return fsutil.WriteFile(path, 0o600, b)
}

func (c *Console) LoadContext(name string) (Context, error) {
	path, err := c.ContextPath(name)
	if err != nil {
		return Context{}, err
	}
	saved := Context{Name: name, File: path}
	switch err := saved.read(); {
	case errors.Is(err, fs.ErrNotExist):
		return Context{}, c.unknownContext(name)
	case err != nil:
		return Context{}, Usage("context file %s: %v", path, err)
	}
	return saved, nil
}

func (s *Context) read() error {
	flags := flagsOf(s).all
	keys := make(map[string]*flag)
	for _, f := range flags {
		keys[f.name] = f
	}
	file, err := schema{keys: keys}.read(s.File)
	if err != nil {
		return err
	}
	for _, f := range flags {
		v, ok := file.values[f.name]
		if !ok {
			continue
		}
		if len(v.values) > 1 && !f.isList() {
			return fmt.Errorf("%s accepts one value, not a list", v.label)
		}
		if err := f.set(v.values, FromFile); err != nil {
			return fmt.Errorf("%s: %w", v.label, err)
		}
	}
	return s.Resolve(filepath.Dir(s.File))
}

func (c *Console) RemoveContext(name string) (string, error) {
	path, err := c.ContextPath(name)
	if err != nil {
		return "", err
	}
	switch err := os.Remove(path); {
	case errors.Is(err, fs.ErrNotExist):
		return "", c.unknownContext(name)
	case err != nil:
		return "", Usage("the context %s was not removed: %v", name, err)
	}
	return path, nil
}

func (c *Console) unknownContext(name string) error {
	dir, _ := c.contextDir()
	all, _ := c.ContextNames()
	return Usage("there is no context %q in %s%s", name, dir, suggest.Hint(name, all, `"parley context ls" lists them`))
}

// contextDir honors XDG_CONFIG_HOME on every system.
func (c *Console) contextDir() (dir string, err error) {
	dir = c.Getenv("XDG_CONFIG_HOME")
	if !filepath.IsAbs(dir) {
		dir, err = os.UserConfigDir()
	}
	if err != nil {
		return "", Usage("cannot determine the directory for contexts: %v; set XDG_CONFIG_HOME", err)
	}
	return filepath.Join(dir, "parley", "contexts"), nil
}

func (c *Console) ContextPath(name string) (string, error) {
	if codec.ValidName(name) != nil {
		return "", Usage("%q is not a valid context name; %s", name, nameRule)
	}
	dir, err := c.contextDir()
	return filepath.Join(dir, name+".toml"), err
}

func (c *Console) ContextNames() (all []string, err error) {
	dir, err := c.contextDir()
	if err != nil {
		return nil, err
	}
	entries, err := os.ReadDir(dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, Usage("cannot list the contexts: %v", err)
	}
	for _, e := range entries {
		if name, ok := strings.CutSuffix(e.Name(), ".toml"); ok && codec.ValidName(name) == nil {
			all = append(all, name)
		}
	}
	return all, nil
}

func CompleteContexts(_ context.Context, c *Invocation) []string {
	all, _ := c.ContextNames()
	return all
}

// applyContext adds the selected context's settings to all. It drops cluster settings from lower-precedence sources, so
// that the settings of two clusters never mix.
func (c *Invocation) applyContext(all assignments) error {
	c.Selected = Context{}
	name, selection := all.value(contextFlag), all[contextFlag]
	if name == "" || max(all["agent"].from, all["socket"].from, all["join"].from) > selection.from {
		return nil
	}
	for _, rival := range []assignment{all["agent"], all["socket"]} {
		if rival.from == selection.from {
			return Usage("%s and %s both select a cluster; use only one of them", selection.origin, rival.origin)
		}
	}
	saved, err := c.LoadContext(name)
	if err != nil {
		return Usage("%s: %v", selection.origin, err)
	}
	c.Selected = saved
	c.Selected.Insecure = saved.Insecure && all["insecure"].from < selection.from
	// In "parley sp", --insecure also disables TLS verification, which a context must not do. So commands see the
	// context's setting only as Selected.Insecure.
	saved.Insecure = false
	for _, key := range saved.Keys() {
		if all[key.Name].from >= selection.from {
			continue
		}
		delete(all, key.Name)
		if len(key.Values) > 0 {
			all[key.Name] = assignment{key.Values, selection.from, saved.File}
		}
	}
	return nil
}
