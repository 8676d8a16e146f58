package socket

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/user"
	"path/filepath"
	"runtime"
	"strconv"
)

// Group is a Unix group whose members may connect to a socket.
//
// The kernel checks membership through the socket's mode. All of a process's groups therefore count, including those
// that systemd or a container runtime added without listing them in any file.
type Group struct {
	name string
	id   int
}

// These are the modes of a group-accessible socket, and of the directory that the agent manages for it. The directory
// is world-readable so that a rejected user can see which group to join. The agent does not change the directory's
// group, because systemd would reset it before each command of a unit.
const (
	groupSocketMode = 0o660
	groupDirMode    = 0o755
)

// LookupGroup finds a group by its name or number. A number needs no entry in the system's database.
func LookupGroup(name string) (*Group, error) {
	if !knowsCallers {
		return nil, fmt.Errorf("on %s the agent cannot identify its callers; use the HTTP gateway with a token", runtime.GOOS)
	}
	number := name
	if g, err := user.LookupGroup(name); err == nil {
		number = g.Gid
	}
	id, err := strconv.ParseUint(number, 10, 31)
	if err != nil {
		return nil, fmt.Errorf(`unknown group %q; create it with "groupadd", or use its number`, name)
	}
	return &Group{name: name, id: int(id)}, nil
}

func (g *Group) hasAccess(path string) bool {
	info, err := os.Lstat(path)
	return err == nil && groupOf(info) == g.id && info.Mode().Perm() == groupSocketMode
}

// Admit lets the members of g connect to a socket that this process has just created. A socket that is already
// writable by a group, because of the umask, keeps its mode and group. A nil Group admits nobody.
func (g *Group) Admit(path string) error {
	if g == nil {
		return nil
	}
	info, err := os.Lstat(path)
	if err != nil || info.Mode()&0o020 != 0 {
		return err
	}
	if err := os.Lchown(path, -1, g.id); err != nil {
		return fmt.Errorf("open the socket to the group %s: %w", g.name, err)
	}
	return os.Chmod(path, info.Mode().Perm()|groupSocketMode)
}

func (g *Group) grant(path string) error {
	err := os.Lchown(path, -1, g.id)
	if errors.Is(err, fs.ErrPermission) {
		return fmt.Errorf("cannot assign the control socket to the group %s: %w; the agent's user must be a member: "+
			`"sudo usermod -aG %[1]s %[3]s", or SupplementaryGroups=%[1]s in its unit`, g.name, err, userName())
	}
	if err == nil {
		err = os.Chmod(path, groupSocketMode)
	}
	if err != nil {
		return fmt.Errorf("control socket: %w", err)
	}
	return nil
}

// ClosedDir returns a parent directory whose mode prevents the socket's group from reaching the socket, or "". Such a
// directory is not necessarily a mistake, because a container may mount the socket's directory directly.
func (s *Socket) ClosedDir() string {
	g := s.home.group
	if g == nil {
		return ""
	}
	for dir := filepath.Dir(s.Path); dir != filepath.Dir(dir); dir = filepath.Dir(dir) {
		info, err := os.Stat(dir)
		if err != nil {
			continue
		}
		search := fs.FileMode(0o001)
		if groupOf(info) == g.id {
			search = 0o010
		}
		if info.Mode()&search == 0 {
			return dir
		}
	}
	return ""
}

func AdviseDenied(path string) string {
	info, err := os.Stat(path)
	if err != nil {
		return "repeat the command with sudo, or start the agent with --socket-group and a --socket in a directory that this user may enter"
	}
	if info.Mode().Perm() != groupSocketMode {
		return "repeat the command with sudo, or start the agent with --socket-group"
	}
	group := strconv.Itoa(groupOf(info))
	if g, err := user.LookupGroupId(group); err == nil {
		group = g.Name
	}
	return fmt.Sprintf(`it is restricted to the group %s: run "sudo usermod -aG %[1]s %s" and log in again, or repeat the command with sudo`, group, userName())
}

func userName() string {
	if u, err := user.LookupId(userID()); err == nil {
		return u.Username
	}
	return "USER"
}
