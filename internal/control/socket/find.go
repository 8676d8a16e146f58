package socket

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"

	"github.com/parley-mesh/parley/internal/control/api"
)

// EnvSocketDir is the environment variable that sets the only directory for control sockets. Agents create their
// sockets there, and commands search nowhere else.
const EnvSocketDir = "PARLEY_SOCKET_DIR"

const suffix = ".sock"

// systemRoot is the prefix of the well-known directories. Tests replace it.
var systemRoot = "/"

// Dir returns the directory in which an agent creates its socket by default: $PARLEY_SOCKET_DIR,
// else "parley" in $XDG_RUNTIME_DIR, else "parley-UID" in the directory for temporary files.
func Dir() string {
	if dir := os.Getenv(EnvSocketDir); dir != "" {
		if abs, err := filepath.Abs(dir); err == nil {
			return abs
		}
		return dir
	}
	if dir := os.Getenv("XDG_RUNTIME_DIR"); filepath.IsAbs(dir) {
		if info, err := os.Stat(dir); err == nil && info.IsDir() {
			return filepath.Join(dir, "parley")
		}
	}
	return tempDir()
}

func tempDir() string { return filepath.Join(os.TempDir(), "parley-"+userID()) }

// fallbackDir returns a directory whose path is short enough for the socket of any node name. Commands search it; see
// userDirs.
func fallbackDir() string { return filepath.Join(systemRoot, "tmp", "parley-"+userID()) }

// DefaultPath returns where the named agent creates its socket: in Dir, or in /tmp/parley-UID if that path would be
// too long and the user has not chosen Dir.
func DefaultPath(name string) string { return fitting(PathIn(Dir(), name)) }

func fitting(path string) string {
	if checkLength(path) == nil || os.Getenv(EnvSocketDir) != "" || runtime.GOOS == "windows" {
		return path
	}
	return filepath.Join(fallbackDir(), filepath.Base(path))
}

func loginDir(uid string) string { return filepath.Join(systemRoot, "run/user", uid, "parley") }

func serviceDir() string { return filepath.Join(systemRoot, "run/parley") }

func PathIn(dir, name string) string { return filepath.Join(dir, name+suffix) }

// sparePath returns where the socket at path moves when the user's last logout removes its
// directory. It is empty for a socket outside the login's runtime directory.
func sparePath(path string) string {
	dir := filepath.Dir(path)
	if os.Getenv(EnvSocketDir) != "" || dir == tempDir() || dir != Dir() && dir != loginDir(userID()) {
		return ""
	}
	return fitting(filepath.Join(tempDir(), filepath.Base(path)))
}

// userDirs returns the existing default socket directories of the user uid, or of all users if uid is "*". There are
// several, because Dir differs between login sessions, cron or a service manager, and macOS.
func userDirs(uid string) (dirs []string) {
	for _, pattern := range []string{
		loginDir(uid), filepath.Join(systemRoot, "tmp", "parley-"+uid), filepath.Join(systemRoot, "var/folders/*/*/T", "parley-"+uid),
	} {
		matches, _ := filepath.Glob(pattern) // a bad pattern matches nothing
		dirs = append(dirs, matches...)
	}
	return dirs
}

// trustedUsers returns the users whose agents a command selects automatically: the current user and the one who ran
// sudo. Other users are excluded, because they could pose as an agent to read root's messages.
func trustedUsers() []string {
	if uid := os.Getenv("SUDO_UID"); os.Geteuid() == 0 && uid != "" && strings.Trim(uid, "0123456789") == "" {
		return []string{userID(), uid}
	}
	return []string{userID()}
}

func searchDirs() []string {
	dirs := []string{Dir()}
	if os.Getenv(EnvSocketDir) != "" || runtime.GOOS == "windows" {
		return dirs
	}
	others := []string{tempDir()}
	for _, uid := range trustedUsers() {
		others = append(others, userDirs(uid)...)
	}
	for _, dir := range append(others, serviceDir()) {
		if !slices.Contains(dirs, dir) {
			dirs = append(dirs, dir)
		}
	}
	return dirs
}

// checkDir verifies that dir, if it exists, is a directory that only its owner can write.
// The owner must be one of owners, if any are given.
func checkDir(dir string, owners ...string) error {
	info, err := os.Lstat(dir)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return nil
	case err != nil:
		return fmt.Errorf("control directory: %w", err)
	case !info.IsDir():
		return fmt.Errorf("control directory %s is not a directory; remove it, or choose a socket with --socket", dir)
	}
	if err := checkOwner(info, owners); err != nil {
		return fmt.Errorf("control directory %s %w; choose a socket elsewhere with --socket", dir, err)
	}
	return nil
}

type Agent struct{ Name, Path string }

// Agents lists the running agents that Choose can select, starting with those in Dir. Each name is listed once. It
// fails if Dir is unsafe or unreadable. Any other unsafe or unreadable directory is skipped.
func Agents() (found []Agent, err error) {
	for i, dir := range searchDirs() {
		owners := trustedUsers()
		if dir == serviceDir() {
			// Trust any owner, because only root can create this directory and assign it to a service.
			owners = nil
		}
		var entries []fs.DirEntry
		err = checkDir(dir, owners...)
		if err == nil {
			entries, err = os.ReadDir(dir)
		}
		if i == 0 && err != nil && !errors.Is(err, fs.ErrNotExist) {
			return nil, err
		}
		for _, e := range entries {
			name, ok := strings.CutSuffix(e.Name(), suffix)
			if ok && !slices.ContainsFunc(found, func(f Agent) bool { return f.Name == name }) && Live(PathIn(dir, name)) {
				found = append(found, Agent{Name: name, Path: PathIn(dir, name)})
			}
		}
	}
	return found, nil
}

// Choose selects the socket for a command. It returns path if that is set, else the socket of the named agent, else the
// socket of the only running agent. Agents in Dir take precedence. Every error is a *Fault.
func Choose(path, agent string) (string, error) {
	if path != "" {
		if err := cmp.Or(CheckNotURL(path), checkLength(path)); err != nil {
			return "", err
		}
		return path, nil
	}
	found, err := Agents()
	if err != nil {
		return "", api.NewFault(api.CodeUnreachable, "", err.Error(), err)
	}
	var names []string
	own := 0
	for _, f := range found {
		if agent != "" && f.Name == agent {
			return f.Path, nil
		}
		if filepath.Dir(f.Path) == Dir() {
			own++
		}
		names = append(names, f.Name)
	}
	list := strings.Join(names, ", ")
	switch {
	case agent != "" && len(found) > 0:
		return "", notFound(fmt.Sprintf("no agent named %q", agent), api.Advise("running here: %s", list))
	case agent != "":
		return "", notFound(fmt.Sprintf("no agent named %q", agent), api.Advise(`start it with "parley agent --name NAME"`))
	case len(found) == 0:
		const orJoin = api.CommandsOnly(", or use --join HOST:PORT to reach the cluster without an agent")
		return "", notFound("no agent", api.Advise(`start one with "parley agent"%s`, orJoin))
	case len(found) == 1 || own == 1:
		return found[0].Path, nil
	}
	next := api.Advise("select one with %s%s (or PARLEY_AGENT)", api.OptionAgent, api.CommandsOnly(" NAME"))
	return "", api.Explain(api.CodeAmbiguous, "", fmt.Sprintf("%d agents are running here: %s", len(found), list), next, nil)
}

// isUnreadable reports whether dir exists and this user may not read it. Tests replace it, because root can read any
// directory.
var isUnreadable = func(dir string) bool {
	_, err := os.ReadDir(dir)
	return errors.Is(err, fs.ErrPermission)
}

// deniedSocket returns the path of a system service's socket that this user may not connect to, or "".
func deniedSocket(searched []string) string {
	if !slices.Contains(searched, serviceDir()) {
		return ""
	}
	sockets, _ := filepath.Glob(PathIn(serviceDir(), "*")) // the pattern is valid
	for _, path := range sockets {
		if errors.Is(probe(path), fs.ErrPermission) {
			return path
		}
	}
	return ""
}

func notFound(what string, next api.Advice) *api.Fault {
	searched := searchDirs()
	if slices.Contains(searched, serviceDir()) && isUnreadable(serviceDir()) {
		reason := fmt.Sprintf("%s is running here for this user, who cannot read %s", what, serviceDir())
		return api.Explain(api.CodeUnreachable, "", reason, api.Advise("for the service's agent, repeat the command with sudo. Otherwise, %s", next), nil)
	}
	if path := deniedSocket(searched); path != "" {
		reason := fmt.Sprintf("%s is running here for this user, who has no permission to use %s", what, path)
		return api.Explain(api.CodeUnreachable, "", reason, api.Advise("%s. Otherwise, %s", AdviseDenied(path), next), nil)
	}
	next = api.Advise("%s. For an agent of another user or in another directory, set %s or PARLEY_SOCKET", next, api.OptionSocket)
	if len(searched) > 1 {
		for _, dir := range userDirs("*") {
			if sockets, _ := filepath.Glob(PathIn(dir, "*")); len(sockets) > 0 && !slices.Contains(searched, dir) {
				next = api.Advise("%s (another user has %q)", next, sockets[0])
				break
			}
		}
	}
	return api.Explain(api.CodeUnreachable, "", fmt.Sprintf("%s is running here (looked in %s)", what, strings.Join(searched, ", ")), next, nil)
}
