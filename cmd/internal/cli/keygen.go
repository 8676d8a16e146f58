package cli

import (
	"crypto/rand"
	"encoding/base64"
	"errors"
	"io/fs"
	"os"

	"github.com/urfave/cli/v2"
)

func (p *program) keygenCommand() *cli.Command {
	return &cli.Command{
		Name: "keygen", Category: "Security",
		Usage: "make a gossip key",
		Description: `A key is 32 random bytes in base64. All nodes of a cluster need the same key to join and
to read the gossip. Pass it with --key-file or PARLEY_KEY.`,
		CustomHelpTemplate: `
$ parley keygen --out cluster.key
$ parley agent --name node3 --key-file cluster.key  # until Ctrl-C
$ export PARLEY_KEY=$(parley keygen)`,
		Flags: append(configFlags(), text("out", "o", "write the key to a new `FILE` that only you can read", "")),
		Action: p.verb("keygen", 0, 0, func(c *call) error {
			out := c.String("out")
			if out == "" {
				_, err := c.Stdout.Write(newKey())
				return err
			}
			err := writeKey(out)
			if errors.Is(err, fs.ErrExist) {
				return usage("%s already exists and may hold a key in use; choose another --out or remove it", out)
			}
			if err != nil {
				return usage("the key could not be written: %v", err)
			}
			c.say("wrote %s", out)
			return nil
		}),
	}
}

// newKey returns a new key as a line of base64.
func newKey() []byte {
	key := make([]byte, 32)
	_, _ = rand.Read(key) // never fails
	return append(base64.StdEncoding.AppendEncode(nil, key), '\n')
}

// writeKey writes a new key to a new file that only its owner can read.
func writeKey(path string) error {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	_, err = f.Write(newKey())
	return errors.Join(err, f.Close())
}
