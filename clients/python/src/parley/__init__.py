"""The asyncio client of Parley. Begin with connect(); parley.blocking has the same without asyncio."""

from ._client import Client, connect
from ._errors import HANDLER_FAILED, NOT_DELIVERED, UNKNOWN, Error, Never, NotNow
from ._messages import Message, Published, Receipt, Reply, Stored
from ._receivers import Listener, Subscription

__all__ = [
    "HANDLER_FAILED", "NOT_DELIVERED", "UNKNOWN",
    "Client", "Error", "Listener", "Message", "Never", "NotNow", "Published", "Receipt", "Reply", "Stored", "Subscription",
    "connect",
]
