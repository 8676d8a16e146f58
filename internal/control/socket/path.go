package socket

import (
	"fmt"
	"path/filepath"
	"runtime"
	"strings"

	"github.com/parley-mesh/parley/internal/control/api"
)

func CheckPath(path string) error {
	_, err := absolutePath(path)
	return err
}

func absolutePath(path string) (string, error) {
	if err := CheckNotURL(path); err != nil {
		return "", err
	}
	path, err := filepath.Abs(path)
	if err != nil {
		return "", fmt.Errorf("control socket: %w", err)
	}
	return path, checkLength(path)
}

// CheckNotURL rejects a URL, which the kernel would treat as a relative path. The error omits the rest of a network
// URL, because that may contain a token.
func CheckNotURL(path string) error {
	scheme, rest, isURL := strings.Cut(path, "://")
	if !isURL {
		return nil
	}
	switch strings.ToLower(scheme) {
	case "unix", "ipc", "file":
		reason := fmt.Sprintf("the control socket must be a path, but %s is a URL", path)
		return api.Explain(api.CodeUsage, "", reason, api.Advise("remove %q from %s or PARLEY_SOCKET", strings.TrimSuffix(path, rest), api.OptionSocket), nil)
	case "http", "https", "ws", "wss", "tcp":
		reason := fmt.Sprintf("the control socket is set to a URL (%s://...), but this program reaches only a local agent, through a Unix socket", scheme)
		return api.Explain(api.CodeUsage, "", reason, api.Advise(`run "parley agent --join HOST:PORT" on this machine and remove the URL from %s or PARLEY_SOCKET, `+
			"or call the remote agent's HTTP gateway with an HTTP client", api.OptionSocket), nil)
	}
	return nil
}

func checkLength(path string) error {
	limit := 107
	if runtime.GOOS != "linux" && runtime.GOOS != "windows" {
		limit = 103
	}
	if len(path) > limit {
		reason := fmt.Sprintf("control socket: the path %s is %d bytes, and the limit for a Unix socket is %d", path, len(path), limit)
		return api.Explain(api.CodeUsage, "", reason, api.Advise("choose a shorter path with %s", api.OptionSocket), nil)
	}
	return nil
}
