"""Counts the messages that a drain leaves unhandled."""

from __future__ import annotations

from ._errors import Error


class Unhandled:
    """The messages left unhandled when a drain's grace period expires. Only messages whose senders are not notified
    count.
    """

    def __init__(self) -> None:
        self.lost = 0
        self.kept = 0  # kept by the agent for the next listener
        self.is_complete = False  # the agent has reported its own count

    def error(self, name: str) -> Error | None:
        total = self.lost + self.kept
        if not total:
            return None
        count = str(total) if self.is_complete else f"at least {total}"
        fates = f"{self.lost} lost, {self.kept} kept for a minute for the next listener" if self.kept else "lost"
        return Error("lagged", f"{name} was stopped with {count} of its messages unhandled ({fates}); increase grace to give them time")
