"""The asyncio client of Parley. Begin with connect(); parley.blocking has the same without asyncio."""

from ._changes import Change
from ._client import Client, connect
from ._errors import HANDLER_FAILED, NOT_DELIVERED, UNKNOWN, Error, Never, NotNow
from ._maps import Hold, Map, Watch
from ._messages import Message, Published, Receipt, Reply, Stored
from ._receivers import Listener, Subscription

__all__ = [
    "HANDLER_FAILED", "NOT_DELIVERED", "UNKNOWN",
    "Change", "Client", "Error", "Hold", "Listener", "Map", "Message", "Never", "NotNow", "Published", "Receipt", "Reply", "Stored",
    "Subscription", "Watch",
    "connect",
]
