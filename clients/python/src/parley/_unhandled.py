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
        self.lanes: set[int | None] = set()  # the lanes whose first unanswered message has been counted

    def is_taken_back(self, lane: int | None) -> bool:
        """Return whether the agent takes back and counts the next discarded message, as it does for all but a lane's first."""
        is_follower = lane is not None and lane in self.lanes
        self.lanes.add(lane)
        return is_follower

    def error(self, name: str) -> Error | None:
        total = self.lost + self.kept
        if not total:
            return None
        count = str(total) if self.is_complete else f"at least {total}"
        fates = f"{self.lost} lost, {self.kept} kept for a minute for the next listener" if self.kept else "lost"
        return Error("lagged", f"{name} was stopped with {count} of its messages unhandled ({fates}); increase grace to give them time")
