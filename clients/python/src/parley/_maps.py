"""Maps, their watches and their held keys."""

from __future__ import annotations

import asyncio
import contextlib
from typing import Any, AsyncIterator, Callable

from ._changes import Change, Changes
from ._errors import NOT_DELIVERED, Error
from ._frames import encode_json
from ._map_access import MapAccess, require_text
from ._standing import Phase, Standing


class Map:
    """A map that the agent shares with other nodes; see Client.map.

    Keys are text. A value is whatever JSON can express, and None is a value too. Any other raises TypeError or ValueError.
    A write returns when the agent's copy has it.
    """

    def __init__(self, access: MapAccess, serve: Callable[[Standing], None]) -> None:
        self._access = access
        self._serve = serve

    @property
    def sync(self) -> str | None:
        """The state of the agent's copy at its latest answer: "caught_up", "alone", "behind" or "conflict". None before the first."""
        return self._access.sync

    async def get(self, key: str, default: object = None) -> Any:
        """Return the value of key, or default if the map has no such key."""
        result, body = await self._access.call("map_get", key)
        return self._access.decode(key, body) if result.get("found") else default

    async def set(self, key: str, value: object) -> None:
        """Set a key. Of concurrent writes, the latest wins."""
        await self._access.call("map_set", key, encode_json(value))

    async def set_default(self, key: str, value: object) -> None:
        """Set a value that loses to every set and delete of the key, earlier or later, at any node."""
        await self._access.call("map_set", key, encode_json(value), default=True)

    async def delete(self, key: str) -> None:
        """Delete a key. A missing key is no error."""
        await self._access.call("map_delete", key)

    async def list(self, prefix: str = "") -> dict[str, Any]:
        """Return the keys that begin with prefix, sorted, with their values."""
        changes = Changes(self._access, "map_list", prefix)
        await changes.begin()
        found: dict[str, Any] = {}
        try:
            while change := await changes.next():
                if change.error:
                    raise change.error
                found.pop(change.key, None)  # after a reconnect, the order of the last pass counts
                found[change.key] = change.value
        finally:
            changes.cancel()
        for key in changes.unconfirmed:
            del found[key]
        return found

    async def watch(self, prefix: str = "") -> Watch:
        """Follow the keys that begin with prefix: first a "set" for each, then "ready", then each change."""
        changes = Changes(self._access, "map_watch", prefix)
        await changes.begin()
        self._serve(changes)
        return Watch(changes)

    async def hold(self, key: str, value: object) -> Hold:
        """Set a key of an owned map for as long as the client is connected, and again after each reconnect."""
        hold = Hold(self._access, require_text("key", key), self._serve)
        await hold.set(value)
        return hold


class Watch:
    """The changes of a map, for one loop. Leaving the loop cancels it. A slow loop misses no key, but may skip values."""

    def __init__(self, changes: Changes) -> None:
        self._changes = changes
        self._has_loop = False

    def cancel(self) -> None:
        """End the watch and its loop."""
        self._changes.cancel()

    async def __aiter__(self) -> AsyncIterator[Change]:
        changes = self._claim()
        try:
            while change := await changes.next():
                yield change
        finally:
            self.cancel()

    def _claim(self) -> Changes:
        if self._has_loop:
            raise Error("usage", "a watch serves one loop; call watch again")
        self._has_loop = True
        return self._changes


class Hold:
    """A held key. It lasts until release, the end of "async with", or the end of the client."""

    def __init__(self, access: MapAccess, key: str, serve: Callable[[Standing], None]) -> None:
        self._access = access
        self._key = key
        self._serve = serve
        self._values: list[Standing] = []  # the oldest first; there are several only while one replaces another
        self._is_released = False

    async def __aenter__(self) -> Hold:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.release()

    async def set(self, value: object) -> None:
        """Change the value. The key is never missing in between, and keeps its value if this fails."""
        if self._is_released:
            raise Error("usage", f"the key {self._key!r} was released; call hold again", NOT_DELIVERED)
        latest = Standing(self._access, "map_hold", {"key": self._key}, encode_json(value))
        earlier = [held for held in self._values if held.phase is not Phase.ENDED]
        self._values = [*earlier, latest]
        await latest.begin()
        self._serve(latest)
        for held in earlier:
            held.cancel()

    async def release(self) -> None:
        """Give up the key, and wait until the agent has confirmed that, for the map's timeout at most."""
        self._is_released = True
        for held in self._values:
            held.cancel()
        with contextlib.suppress(asyncio.TimeoutError):
            await asyncio.wait_for(self._wait_for_end(), self._access.timeout)

    async def _wait_for_end(self) -> None:
        for held in self._values:
            await held.ended.wait()
