package cli

import (
	"context"
	"crypto/rand"
	"encoding/base64"
	"errors"
	"io/fs"
	"os"

	"github.com/parley-mesh/parley/cmd/internal/cli/command"
)

func keygenCommand() *command.Command {
	return &command.Command{
		Name: "keygen", Category: "Security", ArgumentFlag: "out",
		Summary: "generate a gossip key",
		Description: `Prints 32 random bytes in base64. All nodes of a cluster need the same key to join and to
decrypt gossip. Pass it with --key-file or PARLEY_KEY.`,
		Examples: `
$ parley keygen --out cluster.key
$ parley agent --name node3 --key-file cluster.key  # until Ctrl-C
$ export PARLEY_KEY=$(parley keys generate)`,
		Options: command.New[keygenOptions],
	}
}

type keygenOptions struct{ out string }

func (o *keygenOptions) Flags(f *command.Flags) {
	f.Config()
	f.String(&o.out, "out", "write the key to a new `FILE` that only you can read").Alias("o")
}

func (o *keygenOptions) Run(_ context.Context, c *command.Invocation) error {
	if o.out == "" {
		_, err := c.Stdout.Write(newKey())
		return err
	}
	err := writeKey(o.out)
	if errors.Is(err, fs.ErrExist) {
		return usage("%s already exists and may contain a key in use; choose another --out, or remove the file", o.out)
	}
	if err != nil {
		return usage("cannot write the key: %v", err)
	}
	c.Notice("wrote %s", o.out)
	return nil
}

func newKey() []byte {
	key := make([]byte, 32)
	_, _ = rand.Read(key) // never fails
	return append(base64.StdEncoding.AppendEncode(nil, key), '\n')
}

func writeKey(path string) error {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	_, err = f.Write(newKey())
	if err = errors.Join(err, f.Close()); err != nil {
		_ = os.Remove(path) // an empty file would be mistaken for a key
	}
	return err
}
