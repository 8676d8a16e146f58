"""Idempotency keys are valid only on one agent or shared outbox, so the client remembers where it has used them."""

from __future__ import annotations

from collections import OrderedDict
from time import monotonic
from typing import Awaitable

from ._errors import NOT_DELIVERED, Error
from ._session import Lost, Result, Session

_KEYS = 10_000
_KEY_SECONDS = 3600  # how long an outbox remembers a key


def key_scope(session: Session, kind: str, receiver: str | None) -> str:
    """Describe the agent or shared outbox that records a message's key. Equal scopes know the same keys."""
    if session.shared_outbox and kind == "outbox" and receiver and receiver.startswith("@"):
        return f'the shared outbox "{session.shared_outbox}"'
    return f'"{session.node}"'


class UsedKeys:
    """The most recent keys whose messages may have been delivered. Each key includes its receiver."""

    def __init__(self) -> None:
        self._uses: OrderedDict[str, tuple[str, float]] = OrderedDict()  # the scope, and the time

    async def track(self, key: str, scope: str, answer: Awaitable[Result]) -> Result:
        """Await the answer to a call, and remember its key unless nothing was delivered."""
        is_used = True
        try:
            return await answer
        except Lost as lost:
            is_used = lost.written
            raise
        except Error as e:
            is_used = e.outcome != NOT_DELIVERED
            raise
        finally:
            if is_used:
                self._add(key, scope)

    def _add(self, key: str, scope: str) -> None:
        self._uses[key] = (scope, monotonic())
        self._uses.move_to_end(key)
        if len(self._uses) > _KEYS:
            self._uses.popitem(last=False)

    def used_elsewhere(self, key: str, scope: str) -> str | None:
        used_at, when = self._uses.get(key, (scope, 0.0))
        return used_at if used_at != scope and monotonic() - when < _KEY_SECONDS else None
