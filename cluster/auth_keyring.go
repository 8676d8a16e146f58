package cluster

import (
	"cmp"
	"encoding/base64"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/mlnet"
	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/auth/pki"
	"github.com/parley-mesh/parley/internal/auth/secretfile"
	"github.com/parley-mesh/parley/internal/storage/fsutil"
)

// maxKeys is the capacity of a Keyring. Adding another key fails.
const maxKeys = 8

var (
	// ErrUnknownKey means that a Keyring has no key with that ID.
	ErrUnknownKey = errors.New("no such gossip key")

	// ErrKeyInUse means that the key is the primary key and cannot be removed.
	ErrKeyInUse = errors.New("the gossip key is in use")
)

// Keyring holds up to eight gossip keys. The first key is the primary key and is used for encryption; any key
// can decrypt.
//
// To rotate keys without downtime, Add the new key on all nodes, then Use it on all nodes, and then Remove the
// old key. The methods are safe for concurrent use, including while a Node is running.
type Keyring struct {
	changing sync.Mutex               // serializes changes, which may block on disk writes
	path     string                   // the key file; empty if the keys are only in memory
	state    atomic.Pointer[keyState] // read for every packet

	keyringFriend

	// These fields are used when the key file is not writable; see keyFallback.
	origin   string       // the ID of the first key in the file at path
	fallback *keyFallback // nil unless a node uses the ring
	unstored atomic.Pointer[identity.Warning]
}

// keyState is an immutable snapshot of a Keyring.
type keyState struct {
	keys  mlnet.Ring
	since time.Time
}

func (s *keyState) index(id string) int {
	return slices.IndexFunc(s.keys, func(key *mlnet.Key) bool { return key.ID == id })
}

func (s *keyState) add(secret []byte) error {
	key, err := mlnet.NewKey(secret)
	switch {
	case err != nil || s.index(key.ID) >= 0:
		return err
	case len(s.keys) == maxKeys:
		return fmt.Errorf("the keyring already has %d keys; remove one first", maxKeys)
	}
	s.keys = append(s.keys, key)
	return nil
}

// NewKeyring returns a keyring with the given keys, each of 16, 24 or 32 bytes. The first is the primary key.
func NewKeyring(keys ...[]byte) (*Keyring, error) {
	k := new(Keyring)
	if err := k.Replace(time.Time{}, keys...); err != nil {
		return nil, err
	}
	return k, nil
}

// LoadKeyring reads a file with one base64-encoded key per line, starting with the primary key. It rejects a
// world-readable file.
//
// Every change to the keyring is written to the file before it takes effect, with Since recorded in a comment.
// If the file is not writable, a Node that uses the keyring stores it in Config.DataDir instead, or logs a
// warning if it cannot. On the next start, the node uses whichever copy is newer.
func LoadKeyring(path string) (*Keyring, error) {
	b, err := secretfile.Read(path)
	if err != nil {
		return nil, err
	}
	k, err := parseKeyring(string(b))
	if err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	k.path, k.origin = path, k.IDs()[0]
	return k, nil
}

const sinceFormat = "2006-01-02T15:04:05.000Z"

// sinceMark starts the key file comment that records when the primary key came into use.
const sinceMark = "# in use since "

func parseKeyring(text string) (*Keyring, error) {
	var keys [][]byte
	var since time.Time
	for i, line := range strings.Split(strings.TrimPrefix(text, "\ufeff"), "\n") {
		line = strings.TrimSpace(line)
		if at, ok := strings.CutPrefix(line, sinceMark); ok {
			var err error
			if since, err = time.Parse(sinceFormat, at); err != nil {
				return nil, fmt.Errorf("line %d: %.40q is not a timestamp", i+1, at)
			}
		}
		if line == "" || strings.HasPrefix(line, "#") {
			continue
		}
		key, err := base64.StdEncoding.DecodeString(line)
		if err != nil {
			return nil, fmt.Errorf("line %d is not base64", i+1)
		}
		keys = append(keys, key)
	}
	k := new(Keyring)
	return k, k.Replace(since, keys...)
}

func encodeKeyring(keys mlnet.Ring, since time.Time) (b []byte) {
	if !since.IsZero() {
		b = append(b, sinceMark+since.Format(sinceFormat)+"\n"...)
	}
	for _, key := range keys {
		b = append(base64.StdEncoding.AppendEncode(b, key.Secret), '\n')
	}
	return b
}

// IDs returns the IDs of the keys, starting with the primary key.
func (k *Keyring) IDs() []string {
	var ids []string
	for _, key := range k.all() {
		ids = append(ids, key.ID)
	}
	return ids
}

// Secrets returns copies of the keys in the order of IDs, for nodes that missed a rotation.
func (k *Keyring) Secrets() [][]byte {
	var secrets [][]byte
	for _, key := range k.all() {
		secrets = append(secrets, slices.Clone(key.Secret))
	}
	return secrets
}

func (k *Keyring) load() keyState {
	if k == nil || k.state.Load() == nil {
		return keyState{}
	}
	return *k.state.Load()
}

func (k *Keyring) all() mlnet.Ring { return k.load().keys }

// Since returns the time at which the cluster started using the primary key, or the zero time before the first
// rotation. If two nodes have different primary keys, the one with the earlier time missed a rotation.
func (k *Keyring) Since() time.Time { return k.load().since }

// Add adds a key for decryption and returns its ID. Adding a key twice has no effect.
func (k *Keyring) Add(secret []byte) (id string, err error) {
	return KeyID(secret), k.change(func(s *keyState) error { return s.add(secret) })
}

// Use makes the key with the given ID the primary key. The since argument is when the cluster starts using the key, and
// is stored with millisecond precision. Pass the same time on all nodes; it must be later than that of the previous
// key.
//
// It returns [ErrUnknownKey], or an error if the file cannot be written.
func (k *Keyring) Use(id string, since time.Time) error {
	return k.change(func(s *keyState) error {
		i := s.index(id)
		if i < 0 {
			return fmt.Errorf("%w: %s", ErrUnknownKey, id)
		}
		s.keys = slices.Concat(s.keys[i:i+1], s.keys[:i], s.keys[i+1:])
		s.since = since
		return nil
	})
}

// Replace replaces all keys, for a node that missed rotations. The secrets are as for [NewKeyring].
func (k *Keyring) Replace(since time.Time, secrets ...[]byte) error {
	if len(secrets) == 0 || len(secrets) > maxKeys {
		return fmt.Errorf("a keyring must have 1 to %d keys, not %d", maxKeys, len(secrets))
	}
	return k.change(func(s *keyState) (err error) {
		*s = keyState{since: since}
		for _, secret := range secrets {
			err = cmp.Or(err, s.add(secret))
		}
		return err
	})
}

// Remove removes the key with the given ID, if present. It returns [ErrKeyInUse] for the primary key.
func (k *Keyring) Remove(id string) error {
	return k.change(func(s *keyState) error {
		i := s.index(id)
		if i == 0 {
			return fmt.Errorf("%w: %s", ErrKeyInUse, id)
		}
		if i > 0 {
			s.keys = slices.Delete(s.keys, i, i+1)
		}
		return nil
	})
}

// change applies f to a copy of the state, and writes the file before the copy takes effect.
func (k *Keyring) change(f func(*keyState) error) error {
	k.changing.Lock()
	defer k.changing.Unlock()
	s := &keyState{slices.Clone(k.all()), k.Since()}
	if err := f(s); err != nil {
		return err
	}
	s.since = s.since.UTC().Truncate(time.Millisecond)
	if k.path != "" && (!slices.Equal(s.keys, k.all()) || !s.since.Equal(k.Since())) {
		if err := k.storeLocked(s); err != nil {
			return err
		}
	}
	k.state.Store(s)
	k.notifyWatchers()
	return nil
}

// KeyID identifies a key without revealing it: 8 hexadecimal digits of its hash.
func KeyID(key []byte) string { return mlnet.KeyID(key) }

// The identity directory may be mounted read-only, which must not block a key rotation. A node that cannot write its
// key file therefore stores the keys in its data directory, or else keeps them only in memory.

// keyFallback is the alternative storage that a running node provides to its Keyring.
type keyFallback struct {
	path string // the copy in the data directory; empty if the node has no such directory
	log  *slog.Logger
}

// originMark starts a comment in the fallback copy. It is followed by the ID of the original key file's primary key, so
// that a manual replacement of that file can be detected.
const originMark = "# in place of "

// useFallback enables fallback storage in dataDir, and loads the keys stored there if they are newer.
func (k *Keyring) useFallback(dataDir string, log *slog.Logger) {
	k.changing.Lock()
	defer k.changing.Unlock()
	if k.path == "" {
		return
	}
	k.fallback = &keyFallback{log: log}
	path := filepath.Join(dataDir, pki.FileGossipKeys)
	if dataDir == "" || isSameFile(path, k.path) {
		return
	}
	k.fallback.path = path
	if err := k.readFallbackLocked(); err != nil && !errors.Is(err, fs.ErrNotExist) {
		log.Warn("cannot use the stored gossip keys; fetching the current keys from the cluster", "file", path, "err", err)
	}
}

func isSameFile(a, b string) bool {
	first, _ := os.Stat(a)
	second, _ := os.Stat(b)
	return os.SameFile(first, second)
}

// readFallbackLocked loads the fallback copy, unless the original key file has a newer key or was replaced manually.
// k.changing is held.
func (k *Keyring) readFallbackLocked() error {
	text, err := secretfile.Read(k.fallback.path)
	if err != nil {
		return err
	}
	stored, err := parseKeyring(string(text))
	if err != nil {
		return err
	}
	related := !k.Since().IsZero() || strings.Contains(string(text), originMark+k.origin)
	if related && !stored.Since().Before(k.Since()) {
		k.state.Store(stored.state.Load())
	}
	return nil
}

// storeLocked writes s to the key file, or to the fallback copy if that fails. k.changing is held.
func (k *Keyring) storeLocked(s *keyState) error {
	text := encodeKeyring(s.keys, s.since)
	err := fsutil.WriteFile(k.path, 0o600, text)
	if err == nil {
		k.origin = s.keys[0].ID
	}
	switch {
	case k.fallback == nil && err != nil:
		return fmt.Errorf("%s could not be written: %w", filepath.Base(k.path), err)
	case k.fallback == nil, k.fallback.path == "":
	case err == nil:
		_ = os.Remove(k.fallback.path) // usually no fallback copy exists
	default:
		err = fsutil.WriteFile(k.fallback.path, 0o600, append([]byte(originMark+k.origin+"\n"), text...))
	}
	k.noteStoredLocked(err)
	return nil
}

// k.changing is held.
func (k *Keyring) noteStoredLocked(err error) {
	if err == nil {
		k.unstored.Store(nil)
		return
	}
	warning := identity.Warning{
		Problem: "cannot store the gossip keys, so after a restart the node uses an old key until it has asked its peers",
		Detail:  fmt.Sprintf("%v; make the identity directory writable, or give the node a data directory", err),
	}
	if k.unstored.Swap(&warning) == nil {
		k.fallback.log.Warn(warning.String())
	}
}

func (k *Keyring) warnings() []identity.Warning {
	warning := k.unstored.Load()
	if warning == nil {
		return nil
	}
	k.changing.Lock()
	defer k.changing.Unlock()
	if k.path == "" {
		// The node has switched to the charter's keys, which need no file.
		return nil
	}
	return []identity.Warning{*warning}
}
