"""Maps, their watches and their held keys."""

from __future__ import annotations

import asyncio
from typing import Any, AsyncIterator, Callable

from ._changes import Change, Changes
from ._errors import NOT_DELIVERED, Error
from ._frames import encode_json
from ._map_access import MapAccess, require_text
from ._map_operation import MapOperation, Phase


class Map:
    """A replicated, eventually consistent key-value map. Get one from Client.map.

    Keys are strings. A value is anything that JSON can represent, including None; other values raise TypeError or
    ValueError. A write returns once it is applied to the agent's copy.
    """

    def __init__(self, access: MapAccess, serve: Callable[[MapOperation], None]) -> None:
        self._access = access
        self._serve = serve

    @property
    def sync(self) -> str | None:
        """The sync state in the agent's latest response: "caught_up", "alone", "behind" or "conflict". None before the first call."""
        return self._access.sync

    async def get(self, key: str, default: object = None) -> Any:
        """Return the value of key, or default if the map has no such key."""
        result, body = await self._access.call("map_get", key)
        return self._access.decode(key, body) if result.get("found") else default

    async def set(self, key: str, value: object) -> None:
        """Set a key. If several nodes write it concurrently, the last write wins."""
        await self._access.call("map_set", key, encode_json(value))

    async def set_default(self, key: str, value: object) -> None:
        """Set a default value, which never overrides a set or delete of the key on any node."""
        await self._access.call("map_set", key, encode_json(value), default=True)

    async def delete(self, key: str) -> None:
        """Delete a key. Deleting a missing key is not an error."""
        await self._access.call("map_delete", key)

    async def list(self, prefix: str = "") -> dict[str, Any]:
        """Return the keys that start with prefix and their values, sorted by key."""
        changes = Changes(self._access, "map_list", prefix)
        found: dict[str, Any] = {}
        try:
            with self._access.connection.calls:
                await changes.begin()
                while change := await changes.next():
                    if change.error:
                        raise change.error
                    found.pop(change.key, None)  # after a reconnect, use the order of the latest snapshot
                    found[change.key] = change.value
        finally:
            changes.cancel()
        for key in changes.unconfirmed:
            del found[key]
        return found

    async def watch(self, prefix: str = "") -> Watch:
        """Watch the keys that start with prefix. The watch yields a "set" for each existing key, then "ready", then each change."""
        changes = Changes(self._access, "map_watch", prefix)
        await changes.begin()
        self._serve(changes)
        return Watch(changes)

    async def hold(self, key: str, value: object) -> Hold:
        """Set a key in an owned map for as long as the client is connected. The key is restored after each reconnect."""
        hold = Hold(self._access, require_text("key", key), self._serve)
        await hold.set(value)
        return hold


class Watch:
    """An iterator over the changes to a map. It can be used in one loop, and exiting the loop cancels it.

    A slow consumer sees every changed key, but may skip intermediate values.
    """

    def __init__(self, changes: Changes) -> None:
        self._changes = changes
        self._has_loop = False

    def cancel(self) -> None:
        """Stop the watch and exit its loop."""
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
            raise Error("usage", "a watch can be iterated only once; call watch again")
        self._has_loop = True
        return self._changes


class Hold:
    """A held key. It exists until release is called, the "async with" block exits, or the client closes."""

    def __init__(self, access: MapAccess, key: str, serve: Callable[[MapOperation], None]) -> None:
        self._access = access
        self._key = key
        self._serve = serve
        self._values: list[MapOperation] = []  # oldest first; more than one only while a value is being replaced
        self._is_released = False

    async def __aenter__(self) -> Hold:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.release()

    async def set(self, value: object) -> None:
        """Replace the value atomically. If this fails, the key keeps its previous value."""
        if self._is_released:
            raise Error("usage", f"the key {self._key!r} was released; call hold again", NOT_DELIVERED)
        latest = MapOperation(self._access, "map_hold", {"key": self._key}, encode_json(value))
        earlier = [held for held in self._values if held.phase is not Phase.ENDED]
        self._values = [*earlier, latest]
        await latest.begin()
        self._serve(latest)
        for held in earlier:
            held.cancel()

    async def release(self) -> None:
        """Delete the key, and wait up to the map's timeout for the agent to confirm."""
        self._is_released = True
        for held in self._values:
            held.cancel()
        ending = asyncio.create_task(self._wait_for_end())
        try:
            await asyncio.wait([ending], timeout=self._access.timeout)
        finally:
            ending.cancel()

    async def _wait_for_end(self) -> None:
        for held in self._values:
            await held.ended.wait()
