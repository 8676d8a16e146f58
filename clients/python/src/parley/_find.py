"""Finding the socket of the local agent."""

from __future__ import annotations

import os
import socket
import stat

from ._errors import UNREACHABLE, Error

_SERVICE_DIR = "/run/parley"
_SUFFIX = ".sock"


def find_agent(name: str | None) -> tuple[str, str]:
    """Return the name and socket path of the named agent or, if name is None, of the only agent."""
    if not hasattr(socket, "AF_UNIX"):
        raise Error("usage", "Python does not support Unix sockets on this system; connect to a gateway with url and token")
    directories = _directories()
    denied: list[str] = []
    for directory in directories:
        candidates = [n for n in _sockets(directory, denied) if not name or n == name]
        names = [n for n in candidates if _accepts(os.path.join(directory, n + _SUFFIX), denied)]
        if len(names) > 1:
            raise Error("agent_ambiguous", f"{len(names)} agents are running here: {', '.join(names)}; choose one with agent= or PARLEY_AGENT")
        if names:
            return names[0], os.path.join(directory, names[0] + _SUFFIX)
    if denied:
        raise permission_denied(denied[0])
    what = f'no agent named "{name}"' if name else "no agent"
    raise Error(UNREACHABLE, f'{what} is running here (searched {", ".join(directories)}); start one with "parley agent", or set PARLEY_SOCKET')


def permission_denied(path: str) -> Error:
    advice = "start the agent with --socket-group, and put its socket in a directory that this user can read"
    if group := _group_of(path):
        advice = f'it belongs to the group {group}: run "sudo usermod -aG {group} USER", then log in again or restart this service'
    return Error(UNREACHABLE, f"this user ({os.getuid()}) does not have permission to access {path}; {advice}")


def _group_of(path: str) -> str | None:
    import grp  # Windows lacks it

    try:
        info = os.stat(path)
        return grp.getgrgid(info.st_gid).gr_name if info.st_mode & stat.S_IWGRP else None
    except KeyError:
        return str(info.st_gid)
    except OSError:
        return None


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


def _sockets(directory: str, denied: list[str]) -> list[str]:
    """Return the names of the sockets in a directory. A directory in which another user could impersonate an agent
    counts as empty.
    """
    try:
        info = os.lstat(os.path.normpath(directory))
    except OSError:
        return []
    trusted = info.st_uid == os.getuid() or directory == _SERVICE_DIR
    if not trusted or not stat.S_ISDIR(info.st_mode) or info.st_mode & 0o022:
        return []
    try:
        return sorted(file.removesuffix(_SUFFIX) for file in os.listdir(directory) if file.endswith(_SUFFIX))
    except OSError as e:
        if isinstance(e, PermissionError):
            denied.append(directory)
        return []


def _accepts(path: str, denied: list[str]) -> bool:
    with socket.socket(socket.AF_UNIX) as probe:
        probe.setblocking(False)
        try:
            probe.connect(path)
        except BlockingIOError:  # its backlog is full
            return True
        except OSError as e:
            if isinstance(e, PermissionError):
                denied.append(path)
            return False
        return True
