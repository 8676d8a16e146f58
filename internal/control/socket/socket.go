package socket

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"syscall"

	"github.com/parley-mesh/parley/internal/storage/filelock"
	"github.com/parley-mesh/parley/internal/storage/fsutil"
)

// Socket is an agent's control socket, together with its lock file and the gateway's token file.
type Socket struct {
	Path string // the original path; see Current

	mu    sync.Mutex
	home  binding
	spare binding // fallback for when home cannot be restored; see sparePath
	token string  // empty if there is no token file
}

// binding is a socket at one path. Only the holder of the lock may create and remove its files.
type binding struct {
	path     string
	private  bool           // the directory must belong to this user alone
	group    *Group         // if nil, only this user may connect
	lock     *filelock.Lock // nil while unbound
	listener net.Listener
}

type LiveError struct{ Path, Detail string }

func (e *LiveError) Error() string {
	return fmt.Sprintf("an agent is already running with the control socket %s%s", e.Path, e.Detail)
}

// Listen creates the socket at path with mode 0600, and a missing directory with mode 0700.
// It replaces a stale socket and returns a *LiveError for one in use.
//
// If several processes call Listen concurrently, the one that locks the socket's lock file wins. The kernel releases
// that lock when the process exits.
func Listen(path string) (*Socket, error) { return ListenFor(path, nil) }

// ListenFor is like Listen, but also lets the members of group, if it is not nil, use the socket. They cannot read
// the lock and token files.
func ListenFor(path string, group *Group) (*Socket, error) {
	path, err := absolutePath(path)
	if err != nil {
		return nil, err
	}
	dir := filepath.Dir(path)
	if err := os.MkdirAll(filepath.Dir(dir), dirMode(group)); err != nil {
		return nil, fmt.Errorf("control directory: %w", err)
	}
	s := &Socket{
		Path:  path,
		home:  binding{path: path, group: group, private: dir == Dir() || dir == fallbackDir()},
		spare: binding{path: sparePath(path), group: group, private: true},
	}
	if err := s.home.bind(); err != nil {
		return nil, err
	}
	return s, nil
}

// Current returns the path at which the socket is reachable now. It differs from Path
// while a logout has removed the runtime directory.
func (s *Socket) Current() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.home.lock == nil && s.spare.lock != nil {
		return s.spare.path
	}
	return s.Path
}

// KeepToken writes the token file, which is removed with the socket. If the disk is full, Restore writes it later.
func (s *Socket) KeepToken(token string) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.token = token
	if err := writeToken(tokenPath(s.Path), token); !fsutil.IsFull(err) {
		return err
	}
	return nil
}

func (s *Socket) TokenFile() string { return tokenPath(s.Current()) }

// Listener returns the listener that Listen has created. Call it before Restore.
func (s *Socket) Listener() net.Listener { return s.home.listener }

func tokenPath(socket string) string { return strings.TrimSuffix(socket, suffix) + ".token" }

func lockPath(socket string) string { return socket + ".lock" }

// Restore recreates any missing files, and returns the listener if it had to create a new one. A fallback socket stays
// bound after the original is restored, because clients may still use the fallback path.
func (s *Socket) Restore() (net.Listener, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	l, err := s.home.restore(s.token)
	if s.home.lock == nil && s.spare.path != "" {
		return s.spare.restore(s.token)
	}
	return l, err
}

// Close stops listening and removes the files, unless another agent has taken over the path. It is safe to call more
// than once.
func (s *Socket) Close() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return errors.Join(s.spare.unbind(s.token), s.home.unbind(s.token))
}

func (b *binding) restore(token string) (l net.Listener, err error) {
	if b.lock == nil || !b.lock.Held() || missing(b.path) {
		_ = b.unbind(token) // bind reports any remaining problem
		if err := b.bind(); err != nil {
			return nil, err
		}
		l = b.listener
	}
	err = b.openToGroup()
	if token != "" && (l != nil || missing(tokenPath(b.path))) {
		err = errors.Join(err, writeToken(tokenPath(b.path), token))
	}
	return l, err
}

func (b *binding) openToGroup() error {
	if b.group == nil || b.group.hasAccess(b.path) {
		return nil
	}
	return b.group.grant(b.path)
}

func dirMode(group *Group) fs.FileMode {
	if group != nil {
		return groupDirMode
	}
	return 0o700
}

// prepareDir creates and checks the socket's directory. A directory that the user has chosen and created keeps its
// mode.
func (b *binding) prepareDir() error {
	dir := filepath.Dir(b.path)
	// Do not create the parent: only the system should create a login's runtime directory.
	err := os.Mkdir(dir, 0o700)
	if err != nil && missing(dir) {
		return fmt.Errorf("control directory: %w", err)
	}
	isNew := err == nil
	if b.private {
		if err := checkDir(dir, userID()); err != nil {
			return err
		}
	}
	if isNew || b.private && os.Getenv(EnvSocketDir) == "" {
		if err := os.Chmod(dir, dirMode(b.group)); err != nil {
			return fmt.Errorf("control directory: %w", err)
		}
	}
	return nil
}

func (b *binding) bind() error {
	if err := b.prepareDir(); err != nil {
		return err
	}
	lock, err := filelock.Acquire(lockPath(b.path))
	if errors.Is(err, filelock.ErrLocked) {
		return &LiveError{Path: b.path}
	}
	if err != nil {
		return fmt.Errorf("control socket %s: %w", b.path, err)
	}
	b.listener, err = listenUnix(b.path)
	if err != nil {
		lock.Release()
		return err
	}
	b.lock = lock
	if err := b.openToGroup(); err != nil {
		return errors.Join(err, b.unbind(""))
	}
	return nil
}

// unbind removes the files and closes the listener. It releases the lock last, so that it never removes a file of the
// next agent.
func (b *binding) unbind(token string) (err error) {
	if b.lock == nil {
		return nil
	}
	_ = b.listener.Close() // the server may have closed it
	if b.lock.Held() {
		if token != "" {
			err = removeFile(tokenPath(b.path))
		}
		err = errors.Join(err, removeFile(b.path))
	}
	b.lock.Release()
	b.lock = nil
	return err
}

func listenUnix(path string) (net.Listener, error) {
	info, err := os.Lstat(path)
	switch {
	case errors.Is(err, fs.ErrNotExist):
	case err != nil:
		return nil, fmt.Errorf("control socket: %w", err)
	case !isSocket(info):
		return nil, fmt.Errorf("control socket: %s exists and is not a socket; remove it, or choose another --socket", path)
	case Live(path):
		return nil, &LiveError{Path: path, Detail: " (another program)"}
	default:
		if err := os.Remove(path); err != nil {
			return nil, fmt.Errorf("stale control socket: %w", err)
		}
	}
	lc := net.ListenConfig{Control: func(_, _ string, c syscall.RawConn) error { return c.Control(restrict) }}
	l, err := lc.Listen(context.Background(), "unix", path)
	if err != nil {
		return nil, fmt.Errorf("control socket: %w", err)
	}
	if err := os.Chmod(path, 0o600); err != nil {
		_ = l.Close()
		return nil, fmt.Errorf("control socket: %w", err)
	}
	l.(*net.UnixListener).SetUnlinkOnClose(false) // unbind removes the file, but only while it holds the lock
	return l, nil
}

func missing(path string) bool {
	_, err := os.Lstat(path)
	return errors.Is(err, fs.ErrNotExist)
}

func removeFile(path string) error {
	if err := os.Remove(path); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// isSocket also accepts irregular files on Windows, which reports sockets as such.
func isSocket(info fs.FileInfo) bool {
	return info.Mode()&fs.ModeSocket != 0 || runtime.GOOS == "windows" && info.Mode()&fs.ModeIrregular != 0
}

// writeToken replaces path with a new file that only its owner can read.
// It never writes through an existing file or link.
func writeToken(path, token string) error {
	if err := removeFile(path); err != nil {
		return err
	}
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	_, err = f.WriteString(token + "\n")
	err = errors.Join(err, f.Close())
	if err != nil {
		_ = os.Remove(path)
	}
	return err
}
