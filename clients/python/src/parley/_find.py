"""Finding the socket of the local agent."""

from __future__ import annotations

import os
import socket
import stat

from ._errors import UNREACHABLE, Error

_SERVICE_DIR = "/run/parley"
_SUFFIX = ".sock"


def find_agent(name: str | None) -> tuple[str, str]:
    """Return the name and the socket of the agent with that name, or else of the only one."""
    if not hasattr(socket, "AF_UNIX"):
        raise Error("usage", "Python has no unix sockets on this system; connect to a gateway with url and token")
    directories = _directories()
    for directory in directories:
        names = [n for n in _sockets(directory) if (not name or n == name) and _accepts(os.path.join(directory, n + _SUFFIX))]
        if len(names) > 1:
            raise Error("agent_ambiguous", f"{len(names)} agents run here: {', '.join(names)}; choose one with agent= or PARLEY_AGENT")
        if names:
            return names[0], os.path.join(directory, names[0] + _SUFFIX)
    what = f'no agent called "{name}"' if name else "no agent"
    raise Error(UNREACHABLE, f'{what} runs here (looked in {", ".join(directories)}); start one with "parley agent", or set PARLEY_SOCKET')


def _directories() -> list[str]:
    if only := os.environ.get("PARLEY_SOCKET_DIR"):
        return [only]
    uid = os.getuid()
    directories = []
    runtime = os.environ.get("XDG_RUNTIME_DIR", "")
    if os.path.isabs(runtime) and os.path.isdir(runtime):
        directories.append(os.path.join(runtime, "parley"))
    directories.append(os.path.join(os.environ.get("TMPDIR") or "/tmp", f"parley-{uid}"))
    directories += [f"/run/user/{uid}/parley", f"/tmp/parley-{uid}", _SERVICE_DIR]
    return list(dict.fromkeys(directories))


def _sockets(directory: str) -> list[str]:
    """Return the names of the sockets in a directory, unless another user could pose as an agent there."""
    try:
        info = os.lstat(os.path.normpath(directory))
        trusted = info.st_uid == os.getuid() or directory == _SERVICE_DIR
        if not trusted or not stat.S_ISDIR(info.st_mode) or info.st_mode & 0o022:
            return []
        return sorted(file.removesuffix(_SUFFIX) for file in os.listdir(directory) if file.endswith(_SUFFIX))
    except OSError:
        return []


def _accepts(path: str) -> bool:
    with socket.socket(socket.AF_UNIX) as probe:
        probe.setblocking(False)
        try:
            probe.connect(path)
        except BlockingIOError:  # its backlog is full
            return True
        except OSError:
            return False
        return True
